//! Decides which events accounts are [notified](crate::notifications) of, and in which words.

use super::{ClusterState, CommandResult, Reply};
use crate::calls::{Call, CallId, CallKind};
use crate::ids::{AccountName, VolumeId};
use crate::notifications::{Command, Kind};
use crate::plans::Decimal;
use crate::quota::Subject;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;

pub const BUDGET_WARNING_PERCENT: u128 = 80;

/// A monthly budget of which at least [`BUDGET_WARNING_PERCENT`] is spent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LowBudget {
    pub amount: Decimal,
    pub is_used_up: bool,
}

impl ClusterState {
    pub(super) fn notifications_command(&mut self, command: &Command) -> CommandResult {
        let account = command.account();
        self.accounts
            .get(account.as_str())
            .ok_or_else(|| Rejection::missing(ResourceKind::Account, account))?;
        if matches!(command, Command::Test { .. }) && self.notifications.get(account).is_none() {
            return Err(Rejection::Conflict(format!(
                "`{account}` has no notification URL: run `muster notify set URL` first"
            )));
        }
        self.notifications.apply(command, self.clock);
        Ok(Reply::Done)
    }

    /// Tells the sender, and the function's owner if the call was meant for it.
    pub(super) fn tell_of_dead_letter(&mut self, id: CallId, call: &Call, status: Option<u16>) {
        let function = &call.function;
        let how = status.map_or("without a response".to_owned(), |status| format!("with status {status}"));
        let (topic, what) = match &call.kind {
            CallKind::Awaited => return,
            CallKind::Callback => {
                (Kind::CallbackFailed.of(function, ""), format!("A callback of `{function}` has given up"))
            }
            CallKind::Schedule { name, .. } => (
                Kind::ScheduleFailed.of(function, name),
                format!("The schedule `{name}` of `{function}` has failed"),
            ),
            _ => {
                (Kind::DeadLetter.of(function, ""), format!("A job of `{function}` has become a dead letter"))
            }
        };
        let owner = if call.is_job() && !self.is_for_other_owner(call) {
            self.owner_of(function).map(|it| it.account)
        } else {
            None
        };
        let sender = Some(call.account.clone())
            .filter(|sender| self.is_sender(sender, call) && Some(sender) != owner.as_ref());
        let text = format!("{what} {how}. See `muster result {id}`.");
        for account in owner.iter().chain(&sender) {
            self.notifications.tell(account, topic.clone(), text.clone(), self.clock);
        }
        if owner.is_some() {
            self.note_failure(function, topic.kind.name(), text);
        }
    }

    pub(super) fn tell_of_failover(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get(id) else { return };
        let from = if volume.is_sealed() { "the log on other hosts" } else { "its latest snapshot" };
        let text = format!(
            "The volume `{}` of `{}` ({id}) has lost its host, and continues from {from}.",
            volume.name, volume.app
        );
        // One host takes the volumes of many tenants with it.
        let subject = volume.original.unwrap_or(id);
        self.notifications.tell(
            &volume.owner,
            Kind::Volume.of(&volume.app, format_args!("{subject} failover")),
            text.clone(),
            self.clock,
        );
        self.note_failure(&volume.app.clone(), "volume_failover", text);
    }

    pub fn low_budget(&self, account: &AccountName, now: Timestamp) -> Option<LowBudget> {
        let amount = self.accounts.get(account.as_str())?.limits.budget?.amount;
        let balance = self.balance(&Subject::Caller(account.clone()), now)?;
        let spent = balance.spent.trillionths();
        let limit = amount.trillionths();
        let is_used_up = spent >= limit;
        let is_low = is_used_up || spent >= limit / 100 * BUDGET_WARNING_PERCENT;
        (spent > 0 && is_low).then_some(LowBudget { amount, is_used_up })
    }
}
