//! Tickets put deployments that overlap in time into the order in which they began.
//!
//! A client takes a ticket before it builds, and sends it with each change. A change marks its function, plan or account with
//! the ticket, and is refused if that has a later mark. A change without a ticket counts as later than all tickets so far. Marks
//! outlive a deletion. Deleting a function that does not exist yet cancels the deployments that would create it.

use std::fmt;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, FunctionName, PlanName};
use crate::layout::Since;
use crate::maps::Map;
use crate::rejection::Rejection;
use crate::units::{Millis, Timestamp};
use crate::version::Version;

pub const TICKETS_SINCE: Version = Version(9);
/// Before this cluster version, deleting a function that does not exist has no effect.
pub(crate) const CANCELLATIONS_SINCE: Version = Version(19);
/// Names in one [`Command::Claim`], which must fit into a log entry.
pub const CLAIMED_MAX: usize = 400;
/// Longer than CI systems let a job run.
pub(crate) const LIFETIME: Millis = Millis::from_secs(24 * 3600);
/// Commands of one account in a minute. They have a limit of their own, so that a deployment needs no more of the account's
/// changes than it makes.
pub(crate) const PER_MINUTE_MAX: u64 = 600;
/// More than a full cluster has resources. Beyond it, all tickets expire.
const MARKS_MAX: usize = 300_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Issue,
    /// Counts as a change of these resources, but leaves them as they are.
    Claim {
        subjects: Vec<Subject>,
    },
}

/// The time of issue in microseconds, made unique. Tickets are even, and the marks of changes without a ticket odd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TicketId(pub u64);

/// What a client sends with a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub id: TicketId,
    /// Whether a function or account with unfinished invocations may be deleted.
    pub force: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    Function(FunctionName),
    Plan(PlanName),
    Account(AccountName),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tickets {
    last: Option<TicketId>,
    /// Earlier marks are forgotten.
    floor: TicketId,
    #[serde(deserialize_with = "crate::maps::map")]
    marks: OrdMap<Subject, TicketId>,
    /// The minute since 1970 that `commands` counts.
    minute: u64,
    #[serde(deserialize_with = "crate::maps::map")]
    commands: OrdMap<AccountName, u64>,
    /// Marks of free names. Each refuses only one account, so that a tenant cannot stop the deployments of another.
    #[serde(with = "Since::<19>")]
    cancellations: Map<(FunctionName, AccountName), TicketId>,
}

impl TicketId {
    pub(crate) fn issued_at(self) -> Timestamp {
        Timestamp(self.0 / 1000)
    }

    fn first_at(time: Timestamp) -> TicketId {
        TicketId(time.0.saturating_mul(1000))
    }

    fn has_expired(self, now: Timestamp) -> bool {
        self.issued_at() + LIFETIME < now
    }
}

impl Tickets {
    /// # Errors
    /// [`Rejection::Rate`], if the account may send no more [`Command`]s in this minute.
    pub fn check_rate(&self, account: &AccountName, now: Timestamp) -> Result<(), Rejection> {
        if self.minute == now.0 / 60_000 && self.commands.get(account) >= Some(&PER_MINUTE_MAX) {
            Err(Rejection::Rate { max: PER_MINUTE_MAX, retry_after: Millis(60_000 - now.0 % 60_000) })
        } else {
            Ok(())
        }
    }

    pub(crate) fn count(&mut self, account: &AccountName, now: Timestamp) -> Result<(), Rejection> {
        self.check_rate(account, now)?;
        if self.minute != now.0 / 60_000 {
            self.minute = now.0 / 60_000;
            self.commands = OrdMap::new();
        }
        *self.commands.entry(account.clone()).or_default() += 1;
        Ok(())
    }

    pub(crate) fn issue(&mut self, now: Timestamp) -> TicketId {
        // At most once in a lifetime, because it reads all marks.
        if self.floor.issued_at() + LIFETIME + LIFETIME < now {
            self.forget_before(TicketId::first_at(Timestamp(now.0 - LIFETIME.0)));
        }
        let next = TicketId(self.last.unwrap_or_default().0.saturating_add(2));
        let id = next.max(TicketId::first_at(now));
        self.floor = self.floor.min(id);
        *self.last.insert(id)
    }

    /// Refuses every ticket before the next one that is issued, including those that this state does not know.
    pub(crate) fn expire_all(&mut self) {
        self.forget_before(TicketId(u64::MAX));
    }

    pub(crate) fn check(&self, id: TicketId, subjects: &[Subject], now: Timestamp) -> Result<(), Rejection> {
        if id < self.floor || Some(id) > self.last || id.has_expired(now) {
            return Err(Rejection::Stale("the ticket is unknown or has expired: deploy again".into()));
        }
        let later = subjects.iter().find(|subject| self.marks.get(*subject) > Some(&id));
        later.map_or(Ok(()), |subject| Err(subject.overtaken()))
    }

    /// Refuses a deployment that was [cancelled](Self::cancel).
    pub(crate) fn check_not_cancelled(
        &self,
        id: TicketId,
        subject: &Subject,
        account: &AccountName,
    ) -> Result<(), Rejection> {
        let Subject::Function(name) = subject else { return Ok(()) };
        match self.cancellations.get(&(name.clone(), account.clone())) {
            Some(mark) if *mark > id => Err(Rejection::Stale(format!(
                "this deployment was overtaken: {subject} was deleted after it began"
            ))),
            _ => Ok(()),
        }
    }

    /// `by`: `None` for a change without a ticket.
    pub(crate) fn mark(&mut self, subject: Subject, by: Option<TicketId>, now: Timestamp) {
        let Some(latest) = self.latest_mark(now) else { return };
        let mark = self.marks.entry(subject).or_default();
        *mark = by.unwrap_or(latest).max(*mark);
        self.limit_marks(latest);
    }

    /// As [`mark`](Self::mark), but only for the deployments of one account.
    pub(crate) fn cancel(
        &mut self,
        name: FunctionName,
        account: AccountName,
        by: Option<TicketId>,
        now: Timestamp,
    ) {
        let Some(latest) = self.latest_mark(now) else { return };
        let mark = self.cancellations.entry((name, account)).or_default();
        *mark = by.unwrap_or(latest).max(*mark);
        self.limit_marks(latest);
    }

    /// The mark of a change without a ticket. `None` if no ticket is valid, so that nobody can be overtaken.
    fn latest_mark(&self, now: Timestamp) -> Option<TicketId> {
        let last = self.last.filter(|last| !last.has_expired(now))?;
        Some(TicketId(last.0.saturating_add(1)))
    }

    fn limit_marks(&mut self, latest: TicketId) {
        if self.marks.len() + self.cancellations.len() > MARKS_MAX {
            self.forget_before(TicketId(latest.0.saturating_add(1)));
        }
    }

    fn forget_before(&mut self, floor: TicketId) {
        self.marks = std::mem::take(&mut self.marks).into_iter().filter(|(_, mark)| *mark >= floor).collect();
        let cancellations = std::mem::take(&mut *self.cancellations);
        *self.cancellations = cancellations.into_iter().filter(|(_, mark)| *mark >= floor).collect();
        self.floor = floor;
    }
}

impl Subject {
    pub(crate) fn overtaken(&self) -> Rejection {
        Rejection::Stale(format!(
            "this deployment was overtaken: {self} was applied or changed after it began"
        ))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Function(name) => write!(f, "function `{name}`"),
            Subject::Plan(name) => write!(f, "plan `{name}`"),
            Subject::Account(name) => write!(f, "account `{name}`"),
        }
    }
}
