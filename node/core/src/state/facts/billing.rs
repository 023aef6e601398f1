//! The facts of the commands for plans and the ledger.

use super::Permission::{self, Admins};
use super::Subjects::{Account, Nothing, Plan};
use super::{FIRST, Facts, audited, unaudited};
use crate::accounts::Right;
use crate::audit::Change;

use crate::ledger::{self, CLOSING_ON_REQUEST_SINCE, export};
use crate::plans::{self, CREDIT_SINCE, RESCHEDULING_SINCE, Schedule};
use crate::state::AccountScope;
use crate::units::Timestamp;

const BILLING: Permission<'_> = Permission::Has(Right::ManageBilling);

pub(super) fn plan<'a>(command: &'a plans::Command) -> Facts<'a> {
    use plans::Command as C;
    let subject = |of: &'a Schedule| match of {
        Schedule::Prices(name) => Plan(name),
        Schedule::Account(name) => Account(name),
    };
    match command {
        C::Put { name, currency, prices, from, private } => audited(FIRST, BILLING, Plan(name), move |_| {
            let private = private.map_or("", |is_private| if is_private { "private, " } else { "public, " });
            Change::new("plan.put", name, format_args!("{private}{prices} ({currency}){}", since(*from)))
        }),
        C::Delete { name } => {
            audited(FIRST, BILLING, Plan(name), move |_| Change::new("plan.delete", name, ""))
        }
        C::Assign { account, plan, from } => audited(FIRST, BILLING, Account(account), move |_| {
            Change::new("plan.assign", account, format_args!("`{plan}`{}", since(*from)))
        }),
        C::Move { of, from, to } => audited(RESCHEDULING_SINCE, BILLING, subject(of), move |state| {
            let to = to.unwrap_or(state.clock);
            Change::new("plan.move", of.name(), format_args!("{of}{}, to {to}", since(*from)))
        }),
        C::Cancel { of, from } => audited(RESCHEDULING_SINCE, BILLING, subject(of), move |_| {
            Change::new("plan.cancel", of.name(), format_args!("{of}{}", since(*from)))
        }),
    }
}

pub(super) fn ledger(command: &ledger::Command, is_requested: bool) -> Facts<'_> {
    use export::Command as E;
    use ledger::Command as C;
    match command {
        C::RecordUsage { .. }
        | C::SetRetention { .. }
        | C::RollUp { .. }
        | C::ChargeInstances { .. }
        | C::Export(E::MakeEvents | E::Confirm { .. } | E::Fail { .. }) => unaudited(FIRST, Admins, Nothing),
        C::CloseMonths { .. } if !is_requested => unaudited(FIRST, BILLING, Nothing),
        C::CloseMonths { open } => audited(CLOSING_ON_REQUEST_SINCE, BILLING, Nothing, |state| {
            (*open > state.ledger.billable.open()).then(|| {
                let last = open.0 - 1;
                Change::new("statement.close", format_args!("{}-{:02}", 1970 + last / 12, last % 12 + 1), "")
            })
        }),
        C::Export(E::SetReceiver { receiver }) => audited(FIRST, BILLING, Nothing, move |_| match receiver {
            Some(receiver) => Change::new("usage.webhook", host(&receiver.url), ""),
            None => Change::new("usage.webhook_delete", "usage", ""),
        }),
        C::Correct { account, amount, reason, .. } => audited(FIRST, BILLING, Nothing, move |_| {
            Change::new("statement.correct", account, format_args!("{amount}: {reason}"))
        }),
        C::CorrectMonth { account, scope, month, amount, reason, .. } => {
            audited(RESCHEDULING_SINCE, BILLING, Nothing, move |state| {
                let when = if *month == state.clock.month() { "" } else { " for last month" };
                let whose = match scope {
                    AccountScope::Deleted => " (deleted account)".to_owned(),
                    AccountScope::Holder(holder) => format!(" (holder {holder})"),
                    AccountScope::Present | AccountScope::All => String::new(),
                };
                Change::new("statement.correct", account, format_args!("{amount}{when}{whose}: {reason}"))
            })
        }
        C::TopUp { account, reference, amount } => audited(CREDIT_SINCE, BILLING, Nothing, move |_| {
            Change::new("credit.add", account, format_args!("{amount}: {reference}"))
        }),
        C::EndCredit { account } => {
            audited(CREDIT_SINCE, BILLING, Nothing, move |_| Change::new("credit.end", account, ""))
        }
    }
}

/// The host of a URL. The rest may contain a password or a token.
fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}

/// From when on a change holds, if not from now on.
fn since(from: Option<Timestamp>) -> String {
    from.map(|from| format!(", from {from}")).unwrap_or_default()
}
