//! Every invocation ends within its deadline, with a response or an error that says whether the function may have run. Only
//! a node with a fault may close a connection without a response. Times in which the machine was too slow are subtracted.

use super::super::catalog::{ACCOUNTS, HOG, NEVER_READY, OVERLOADED, OVERLOADED_TIMEOUT_MS};
use super::super::disturbance::{Disturbances, Spans};
use super::super::evidence::Evidence;
use super::super::faults::Layer;
use super::super::history::Entry;
use super::super::op::{Mode, Op, Outcome, Verdict};
use super::{Finding, Invariant};

/// A new connection to a node that is killed may break a little later.
const GRACE_US: u64 = 1_000_000;

pub(super) struct Outcomes;

impl Invariant for Outcomes {
    fn name(&self) -> &'static str {
        "outcomes"
    }

    fn statement(&self) -> &'static str {
        "an invocation ends within its deadline, with a response or an error that says whether it ran"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(50);
        let disturbances = Disturbances::of(run);
        let stalls = Spans::new(run.stalls.iter().copied());
        for entry in &run.entries {
            let Some((end_us, outcome)) = &entry.end else {
                finding.violate(format!("operation {} ({:?}) never ended", entry.id, entry.op));
                continue;
            };
            if outcome.verdict == Verdict::Skipped {
                continue;
            }
            finding.examined += 1;
            let is_disturbed = |node| disturbances.on(node, entry.begin_us, *end_us, GRACE_US);
            // If a response was cut off, its instance's node is unknown. Faults of any node may be the cause.
            let cut = outcome.cut
                && ((1..=run.plan.nodes).any(is_disturbed)
                    || run.faulty(entry.begin_us, *end_us, GRACE_US, |layer| layer == Layer::Engine));
            let disturbed = is_disturbed(entry.node) || cut;
            let waits = stalls.gaps(entry.begin_us, *end_us);
            let waited_us = waits.iter().map(|(from, to)| to - from).sum();
            for problem in problems(run, entry, waited_us, outcome, disturbed) {
                let detail = &outcome.detail;
                finding.violate(format!(
                    "operation {} ({} through node {}) {problem}: {:?} {detail}",
                    entry.id,
                    what(&entry.op),
                    entry.node,
                    outcome.status
                ));
            }
        }
        finding
    }
}

fn what(op: &Op) -> String {
    match op {
        Op::Invoke { function, caller, .. } => format!("invoke {function} as {caller}"),
        other => other.kind().to_owned(),
    }
}

fn problems(
    run: &Evidence,
    entry: &Entry,
    waited_us: u64,
    outcome: &Outcome,
    disturbed: bool,
) -> Vec<&'static str> {
    let mut problems = Vec::new();
    let Op::Invoke { caller, mode, function, .. } = &entry.op else {
        // `administration` checks whether the key of another admin is valid.
        let may = !matches!(entry.op, Op::Administer { .. });
        if may && matches!(outcome.status, Some(401 | 403)) {
            problems.push("was refused, although the caller has the right");
        }
        return problems;
    };
    if outcome.status.is_none() {
        // No response, or an incomplete one. If a function closes the connection during its response, Muster cannot report
        // an error any more.
        let truncated = function == super::super::catalog::TRUNCATE && !outcome.hung;
        // Even the connection of a slow client must be closed in time.
        let client_left = outcome.abandoned && !outcome.hung;
        let expired = outcome.cut && !outcome.hung && has_queued_until_deadline(run, entry, function);
        if !disturbed && !truncated && !client_left && !expired {
            problems.push(if outcome.hung { "got no response" } else { "lost its connection" });
        }
        return problems;
    }
    let limit_us = run.bounds.limit_ms(&entry.op) * 1_000;
    if waited_us > limit_us && !disturbed {
        problems.push("exceeded its deadline");
    }
    if outcome.verdict == Verdict::Done {
        if outcome.host.is_none() || outcome.invocation_id.is_none() {
            problems.push("does not say which instance responded");
        }
        if *mode != Mode::Answer || function == NEVER_READY {
            problems.push("succeeded, although this function always fails");
        }
    } else if outcome.state.is_none() || outcome.invocation_id.is_none() {
        problems.push("failed without saying whether it ran");
    }
    let lasting = ACCOUNTS.contains(&caller.as_str());
    if lasting && matches!(outcome.status, Some(400 | 401 | 403 | 404)) {
        problems.push("was refused, although the caller may invoke the function");
    }
    problems
}

/// A request to a saturated function may start so late that its deadline falls between the head and the end of its response.
fn has_queued_until_deadline(run: &Evidence, entry: &Entry, function: &str) -> bool {
    let timeout_ms = match function {
        HOG => run.bounds.timeout_ms,
        OVERLOADED => run.bounds.timeout_ms.min(OVERLOADED_TIMEOUT_MS),
        _ => return false,
    };
    entry.end_us().is_some_and(|end_us| end_us - entry.begin_us >= timeout_ms * 1_000)
}

#[cfg(test)]
mod tests {
    use muster_api::InvocationState::{NotStarted, Started};

    use super::super::super::evidence::tests::*;
    use super::*;

    fn answered() -> Outcome {
        Outcome { host: Some(1), invocation_id: Some("x".into()), ..done() }
    }

    fn failed(status: u16, state: Option<muster_api::InvocationState>) -> Outcome {
        let verdict = if state == Some(NotStarted) { Verdict::Refused } else { Verdict::Failed };
        Outcome { state, invocation_id: Some("x".into()), ..Outcome::new(verdict).status(status) }
    }

    #[test]
    fn late_missing_or_wrong_responses_are_violations() {
        let ok = || invoke("interval", "user-a");
        let truncate = || invoke("truncate", "user-a");
        let hang =
            Op::Invoke { function: "fragile".into(), caller: "user-a".into(), work_ms: 0, mode: Mode::Hang };
        let root = || put("f", 1);
        let hung = Outcome { hung: true, ..unknown() };
        let cut = Outcome { cut: true, ..unknown() };
        for (name, op, took_ms, outcome, faulty, good) in [
            ("answered", ok(), 5, answered(), false, true),
            ("nowhere", ok(), 5, done(), false, false),
            ("late", ok(), 12_000, answered(), false, false),
            ("late for a reason", ok(), 12_000, answered(), true, true),
            ("a typed error", ok(), 5, failed(502, Some(Started)), false, true),
            ("an error that says too little", ok(), 5, failed(502, None), false, false),
            ("broke off", ok(), 5, unknown(), false, false),
            ("broke off as its node was killed", ok(), 5, unknown(), true, true),
            ("cut off by its host's end", ok(), 5, cut.clone(), true, true),
            (
                "cut off at the deadline, under overload",
                invoke(OVERLOADED, "user-b"),
                4_000,
                cut.clone(),
                false,
                true,
            ),
            ("cut off before it", invoke(HOG, "user-b"), 7_900, cut.clone(), false, false),
            ("cut off at it, without overload", ok(), 8_000, cut.clone(), false, false),
            ("cut off without a fault", ok(), 5, cut, false, false),
            ("given up by its client", ok(), 5, Outcome { abandoned: true, ..unknown() }, false, true),
            ("a slow client, kept", ok(), 11_000, Outcome { abandoned: true, ..hung.clone() }, false, false),
            ("a start that cannot be", invoke("never-ready", "user-a"), 5, answered(), false, false),
            ("truncated by the function", truncate(), 5, unknown(), false, true),
            ("hung", ok(), 11_000, hung.clone(), false, false),
            ("truncated and hung", truncate(), 11_000, hung, false, false),
            ("answered what cannot answer", hang, 5, answered(), false, false),
            ("a good caller refused", ok(), 5, failed(403, Some(NotStarted)), false, false),
            (
                "a stranger refused",
                invoke("interval", "guest-0"),
                5,
                failed(403, Some(NotStarted)),
                false,
                true,
            ),
            ("root refused", root(), 5, Outcome::new(Verdict::Refused).status(403), false, false),
            ("root in doubt", root(), 5, unknown(), false, true),
        ] {
            let mut run = evidence();
            if faulty {
                run.windows.push(window(&[1], 0, 100));
            }
            push(&mut run, 100, Some((100 + took_ms, outcome)), op);
            assert_eq!(Outcomes.check(&run).holds(), good, "{name}");
        }
        for (stalled_ms, good) in [(500, false), (3_000, true)] {
            let mut run = evidence();
            run.stalls = vec![(1_000_000, 1_000_000 + stalled_ms * 1_000)];
            push(&mut run, 100, Some((12_100, answered())), ok());
            assert_eq!(
                Outcomes.check(&run).holds(),
                good,
                "late, and the machine stood still: {stalled_ms} ms"
            );
        }
        let mut run = evidence();
        push(&mut run, 100, None, ok());
        assert!(!Outcomes.check(&run).holds(), "never ended");
    }
}
