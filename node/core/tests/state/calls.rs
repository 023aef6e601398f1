//! Commands of calls, and what must hold for calls after every entry.

use std::collections::BTreeSet;

use muster_core::calls::{
    BrokenOff, CLAIMS_SINCE, CallId, CallKind, Command, Content, KeyDigest, NOT_YET, NewCall, NextStep,
    Outcome, Phase, Worker,
};
use muster_core::ids::{AccountName, FunctionName, NodeId};
use muster_core::units::{Millis, Timestamp};
use muster_core::version::Version;
use muster_core::{ClusterState, Command as Any, CommandResult, Reply};

/// What a step does with a call.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallAction {
    Accept,
    Assign,
    End(NextStep),
    Cancel,
    Redrive,
    Forget,
    Stopped,
}

pub(crate) fn command(
    state: &ClusterState,
    act: CallAction,
    id: u64,
    node: NodeId,
    account: AccountName,
    function: FunctionName,
) -> Any {
    let incarnation = state.nodes.get(node).map(|node| node.incarnation).unwrap_or_default();
    let worker = Worker { node, incarnation };
    let call = CallId(id.into());
    let is_third = state.version >= Version::THIRD;
    let may_claim = state.version >= CLAIMS_SINCE;
    Any::Calls(match act {
        CallAction::Assign if may_claim && id.is_multiple_of(2) => {
            Command::Claim { to: worker, function, ahead: 3 }
        }
        CallAction::End(NextStep::Postpone { due }) if may_claim && due.0.is_multiple_of(2) => {
            let attempt = state.calls.get(call).map_or(1, |call| call.attempts);
            Command::Release { call, attempt, is_lost: due.0.is_multiple_of(4) }
        }
        CallAction::Accept => Command::Accept(NewCall {
            id: call,
            account,
            function,
            kind: if id.is_multiple_of(5) { CallKind::Awaited } else { CallKind::Request },
            request: Content::Inline([0; 3].into()),
            key: id.is_multiple_of(3).then_some(KeyDigest(u128::from(id % 9))),
            worker: id.is_multiple_of(2).then_some(worker),
            depth: 0,
            not_before: (is_third && id.is_multiple_of(7)).then(|| state.clock + Millis(500)),
            recipient: None,
            started_by: None,
            order: ordering_key(call),
            tenant: None,
            starter_tenant: None,
            authority: None,
        }),
        CallAction::Assign => Command::Assign { to: worker, calls: state.startable_calls(state.clock, 5) },
        CallAction::End(next) => {
            let next = match next {
                NextStep::Retry { due } => NextStep::Retry { due: Timestamp(state.clock.0 + due.0) },
                NextStep::Postpone { due } => NextStep::Postpone { due: Timestamp(state.clock.0 + due.0) },
                next => next,
            };
            let outcome = Outcome { at: state.clock, status: Some(200), problem: None, answer: None };
            let attempt = state.calls.get(call).map_or(1, |call| call.attempts);
            let crashed =
                if id.is_multiple_of(3) { state.instances.live().next().map(|(id, _)| id) } else { None };
            let breaks_off = is_third && next != NextStep::Succeeded && state.clock.0.is_multiple_of(2);
            let broken_off = breaks_off.then_some(BrokenOff { host: Some(node), crashed });
            Command::End { call, attempt, outcome, next, follow_ups: Vec::new(), broken_off, ran: None }
        }
        CallAction::Cancel => Command::Cancel { call },
        CallAction::Redrive => Command::Redrive { call },
        CallAction::Stopped if is_third => {
            let attempt = state.calls.abandoned().get(call).map_or(1, |known| known.attempt);
            Command::Stopped { call, attempt, host: node }
        }
        CallAction::Forget | CallAction::Stopped => Command::Forget,
    })
}

fn ordering_key(call: CallId) -> Option<KeyDigest> {
    // Not for those with a waiting client, which begin at once.
    (call.0.is_multiple_of(2) && !call.0.is_multiple_of(5)).then_some(KeyDigest(call.0 % 4))
}

/// Follows calls from their first acceptance to their first end.
#[derive(Default)]
pub(crate) struct OpenCalls {
    open: BTreeSet<CallId>,
    seen: BTreeSet<CallId>,
}

impl OpenCalls {
    pub(crate) fn note(&mut self, command: &Any, answer: &CommandResult) {
        match (command, answer) {
            (Any::Calls(Command::Accept(new)), Ok(Reply::Accepted { call }))
                if *call == new.id && self.seen.insert(*call) =>
            {
                self.open.insert(*call);
            }
            (
                Any::Calls(Command::End { next: NextStep::Retry { .. } | NextStep::Postpone { .. }, .. }),
                Ok(_),
            ) => {}
            (Any::Calls(Command::End { call, .. }), Ok(_)) => {
                self.open.remove(call);
            }
            (Any::Calls(Command::Cancel { call }), Ok(_)) => {
                self.open.remove(call);
            }
            _ => {}
        }
    }

    /// No accepted call is lost, and each running one is known to its node. Of the calls with the same ordering key, exactly
    /// one may run.
    pub(crate) fn check(&self, state: &ClusterState) {
        for id in &self.open {
            assert!(state.calls.get(*id).is_some(), "the call {id} is lost");
        }
        let mut running = 0;
        let mut next = BTreeSet::new();
        let mut held = BTreeSet::new();
        for (id, call) in state.calls.newest(None) {
            if let Phase::Running { on, .. } = call.phase {
                running += 1;
                assert!(state.calls.running_on(on.node).any(|(known, _)| known == id), "{id}");
            }
            if let Some(key) = ordering_key(id)
                && !call.phase.is_ended()
            {
                if call.phase == (Phase::Waiting { due: NOT_YET }) {
                    held.insert(key);
                } else {
                    assert!(next.insert(key), "{id} does not wait");
                }
            }
        }
        assert_eq!(state.calls.running().count(), running);
        for (id, abandoned) in state.calls.abandoned().iter() {
            assert!(state.calls.get_running(id).is_none(), "{id} runs twice");
            assert!(abandoned.order.is_none_or(|key| next.insert(key)), "a call does not wait for {id}");
        }
        assert!(held.is_subset(&next), "calls wait for none");
    }
}
