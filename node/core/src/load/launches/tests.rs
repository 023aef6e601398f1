use super::*;
use crate::ids::{Incarnation, NodeId};
use crate::layout;
use crate::load::SIGNALS_SINCE;
use crate::load::cpu::CpuUse;
use crate::observation::{InstanceLoad, NodeReport, Signals};

fn callee(function: &str) -> Callee {
    Callee { function: FunctionName::new(function).unwrap(), version: None, tenant: None }
}

/// The ids are the positions.
fn queue_of(launches: &[(&str, &str)]) -> LaunchQueue {
    let mut queue = LaunchQueue::default();
    for (id, (account, function)) in (0..).zip(launches) {
        queue.push(InstanceId(id), AccountName::new(account).unwrap(), callee(function), 0, Millis::ZERO);
    }
    queue
}

fn begin_all(queue: &mut LaunchQueue, now_ms: u64) -> Vec<InstanceId> {
    std::iter::from_fn(|| queue.begin_next(&BTreeSet::new(), &mut Starts::default(), Millis(now_ms)))
        .collect()
}

#[test]
fn awaited_callees_go_first_then_accounts_and_functions_in_turn() {
    let mut queue =
        queue_of(&[("ann", "f"), ("ann", "f"), ("ann", "g"), ("bob", "h"), ("bob", "h"), ("eve", "i")]);
    let next = || {
        let id = queue.begin_next(&[callee("i")].into(), &mut Starts::default(), Millis::ZERO)?;
        queue.end(id, true, Millis::ZERO);
        Some(id.0)
    };
    assert_eq!(std::iter::from_fn(next).collect::<Vec<_>>(), [5, 0, 3, 2, 4, 1]);
}

#[test]
fn an_engine_that_completes_nothing_is_tried_ever_more_rarely() {
    let mut queue = queue_of(&[("ann", "f"); 10]);
    for (now_ms, begun) in [(0, 4), (11_999, 0), (12_000, 1), (26_999, 0), (27_000, 1)] {
        assert_eq!(begin_all(&mut queue, now_ms).len(), begun, "{now_ms}");
    }
}

#[test]
fn waiting_extends_the_timeout_only_while_the_engine_succeeds() {
    let mut queue = queue_of(&[("ann", "f"); 10]);
    begin_all(&mut queue, 0);
    queue.end(InstanceId(0), true, Millis(3_000));
    queue.end(InstanceId(1), false, Millis(4_000));
    queue.end(InstanceId(2), false, Millis(4_000));
    assert_eq!(begin_all(&mut queue, 4_000), [4, 5, 6].map(InstanceId));
    let mut load = LaunchLoad::default();
    queue.report(EngineKind::Docker, &mut load, Millis(5_000));
    for (id, delay_ms) in [(3, 0), (4, 4_000), (7, 3_000)] {
        assert_eq!([queue.delay(InstanceId(id)), load.delay(InstanceId(id))], [Millis(delay_ms); 2], "{id}");
    }
    assert_eq!(load.expected_wait(EngineKind::Docker), Millis(2_250));
    assert_eq!(load.expected_wait(EngineKind::Process), Millis::ZERO);
}

#[test]
fn a_report_without_signals_has_the_layout_of_older_leaders() {
    let signals = Signals { cpu: CpuUse { permille: 1 }, ..Signals::default() };
    let mut report = NodeReport {
        node: NodeId(1),
        incarnation: Incarnation(1),
        instances: vec![InstanceLoad {
            instance: InstanceId(1),
            in_flight: 0,
            busy_ms: 0,
            ready_ms: 0,
            completed: 0,
            signals,
        }],
        queues: Vec::new(),
        images: BTreeSet::new(),
        calls: Vec::new(),
        launches: LaunchLoad::default(),
    };
    queue_of(&[("ann", "f")]).report(EngineKind::Docker, &mut report.launches, Millis::ZERO);
    assert_eq!(layout::needed_for(&report), SIGNALS_SINCE);
}
