//! The leader's side of the limits on calls: answers the nodes' requests. See `muster_core::quota`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_consensus::{AppliedState, Consensus};
use muster_core::ClusterState;
use muster_core::ids::NodeId;
use muster_core::nodes::Condition;
use muster_core::quota::{Funds, Grant, Quota, Request, Subject};
use muster_core::units::{Millis, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long computed funds are used while the state does not change. Running instances cost money meanwhile.
const FUNDS_AGE_MAX: Duration = Duration::from_millis(50);
/// How long a new leader waits for the report of the last node, which is usually its failed predecessor.
const LAST_REPORT_MAX: Duration = Duration::from_millis(250);
/// How long it waits if several reports are missing.
const REPORTS_MAX: Duration = Duration::from_secs(1);
/// Above this number of subjects, the leader forgets the idle ones.
const SUBJECTS_MAX: usize = 10_000;

/// `None` while this node does not lead, or does not know yet what earlier leaders have committed.
#[derive(Debug, Default)]
pub(super) struct Quotas(Mutex<Option<Term>>);

#[derive(Debug)]
struct Term {
    began: Instant,
    /// The nodes that have reported their calls and reservations in this term.
    reported: BTreeSet<NodeId>,
    by_subject: BTreeMap<Subject, SubjectQuota>,
}

#[derive(Debug, Default)]
struct SubjectQuota {
    quota: Quota,
    funds: Option<CachedFunds>,
}

#[derive(Debug)]
struct CachedFunds {
    computed_at: Instant,
    /// The position of the state in the log.
    index: u64,
    funds: Funds,
}

impl Quotas {
    /// Starts collecting reports. All entries of earlier terms must have been applied.
    pub(super) fn begin(&self) {
        let term = Term { began: Instant::now(), reported: BTreeSet::new(), by_subject: BTreeMap::new() };
        *self.0.lock() = Some(term);
    }

    /// Forgets everything at the end of a term.
    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }

    /// Decides the requests of `node` that ask for calls. Returns `None` if this node does not lead or has not applied the entries of
    /// earlier terms yet.
    pub(super) fn grant(
        &self,
        consensus: &Consensus,
        node: NodeId,
        requests: &[Request],
    ) -> Option<Vec<Grant>> {
        let mut term = self.0.lock();
        let term = term.as_mut()?;
        // Read under the lock, so that it has the usage of every reservation that a node has reported as released.
        let applied = consensus.state();
        let now = Millis(u64::try_from(term.began.elapsed().as_millis()).unwrap_or(u64::MAX));
        if term.by_subject.len() > SUBJECTS_MAX {
            term.by_subject.retain(|_, known| !known.quota.is_idle(now));
        }
        term.reported.insert(node);
        let awaits_reports = term.awaits_reports(&applied.state);
        let mut grants = Vec::new();
        for request in requests {
            let known = term.by_subject.entry(request.subject.clone()).or_default();
            let renews = !request.costs.renewal.is_zero();
            if awaits_reports || request.waiting == 0 && request.ahead == 0 && !renews {
                known.quota.note(node, request, now);
                continue;
            }
            let limits = applied.state.call_limits(&request.subject);
            let funds = known.funds(&applied, &request.subject, consensus.now());
            let for_running = match &request.subject {
                Subject::Caller(account) if renews => {
                    applied.state.left_for_running(account, consensus.now())
                }
                _ => None,
            };
            grants.push(known.quota.grant(&limits, funds, for_running, node, request, now));
        }
        Some(grants)
    }
}

impl Term {
    fn awaits_reports(&self, state: &ClusterState) -> bool {
        let age = self.began.elapsed();
        if age >= REPORTS_MAX {
            return false;
        }
        let live = state.nodes.iter().filter(|(_, node)| node.condition != Condition::Down);
        let missing = live.filter(|(id, _)| !self.reported.contains(id)).count();
        missing > usize::from(age >= LAST_REPORT_MAX)
    }
}

impl SubjectQuota {
    fn funds(&mut self, applied: &AppliedState, subject: &Subject, now: Timestamp) -> Funds {
        let index = applied.applied_index();
        if let Some(cached) = &self.funds
            && cached.index == index
            && cached.computed_at.elapsed() < FUNDS_AGE_MAX
        {
            return cached.funds;
        }
        if let Some(budget) = applied.state.call_limits(subject).budget
            && let Some(balance) = applied.state.balance(subject, now)
            && let Some(percent) = self.quota.warning(&budget, &balance)
        {
            let spent = balance.spent;
            tracing::warn!(?subject, %spent, budget = %budget.amount, "{percent} % of a budget is used");
        }
        let funds = applied.state.funds(subject, now);
        self.funds = Some(CachedFunds { computed_at: Instant::now(), index, funds });
        funds
    }
}
