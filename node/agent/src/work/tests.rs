use ThreadState::{Active, Reading, Sleeping, Waiting};
use muster_engine::activity::TcpInfo;

use super::*;

/// One reading of a server, which is process 1.
struct Scene {
    activity: Activity,
    ready_at: Instant,
    second: u32,
}

impl Scene {
    /// Adds the thread 2, which started after the server was ready.
    fn thread(&mut self, parent: Option<i32>, state: ThreadState) -> &mut Thread {
        let started_at = self.ready_at + Duration::from_millis(1);
        self.activity.threads.entry(2).or_insert(Thread {
            parent,
            started_at,
            state,
            io_bytes: 0,
            written_bytes: 0,
        })
    }

    fn cpu(&mut self, ms: u32) -> &mut Scene {
        self.activity.cpu.threads.entry(2).or_default().ran_us = u64::from(ms) * 1000;
        self
    }

    fn connection(&mut self, bytes: u32, sent_ago_ms: u32, received_ago_ms: u32) {
        let bytes = 500 + u64::from(bytes);
        let info = TcpInfo {
            is_established: true,
            sent_ago_ms,
            received_ago_ms,
            sent_bytes: bytes,
            received_bytes: bytes,
        };
        self.activity.connections.insert(7, info);
    }
}

type Script = fn(&mut Scene);

/// After how many seconds the instance is idle, for two times without requests. 1000: never.
fn idle_after(edit: fn(&mut Baseline), script: Script) -> [u32; 2] {
    let ready_at = Instant::now();
    let read = |second| {
        let mut scene =
            Scene { activity: Activity { servers: [1].into(), ..Activity::default() }, ready_at, second };
        script(&mut scene);
        scene.activity
    };
    let mut baseline =
        Baseline { ready_at, is_adapted: false, is_tcp: false, is_cautious: false, habits: BTreeSet::new() };
    edit(&mut baseline);
    [(); 2].map(|()| {
        let mut watch = Watch::new(baseline.clone(), ready_at, read(0));
        let idle = (1..1000).find(|&second| {
            watch.judge(ready_at + Duration::from_secs(second.into()), read(second)).is_none()
        });
        baseline = watch.baseline;
        idle.unwrap_or(1000)
    })
}

#[test]
fn work_is_told_from_the_habits_of_an_idle_server() {
    let rows: [(&str, Script, [u32; 2]); 15] = [
        ("timers", |s| _ = s.cpu(s.second * 4), [1, 1]),
        ("ten seconds of computing", |s| _ = s.cpu(s.second.min(10) * 300), [13, 13]),
        ("short-lived children", |s| s.activity.cpu.used_us = u64::from(s.second) * 90_000, [1000, 1000]),
        ("starved", |s| _ = s.thread(None, Active), [1000, 1000]),
        ("copying", |s| s.thread(None, Waiting).io_bytes = u64::from(s.second) << 20, [1000, 1000]),
        ("a thread pool", |s| _ = s.thread(None, Waiting), [1, 1]),
        ("a timer since the start", |s| s.thread(None, Sleeping).started_at = s.ready_at, [1, 1]),
        ("a later timer", |s| _ = s.cpu(s.second).thread(None, Sleeping), [60, 1]),
        (
            "a sleeping task",
            |s| _ = s.thread(None, if s.second < 100 { Sleeping } else { Waiting }),
            [103, 103],
        ),
        ("a child that stays", |s| _ = s.thread(Some(1), Waiting), [900, 1]),
        ("a child that waits for input", |s| _ = s.thread(Some(1), Reading), [1, 1]),
        ("a pool with pings", |s| s.connection(s.second * 36, 5, 4), [1, 1]),
        ("queries", |s| s.connection(s.second.min(20) * 90, 5, 4), [23, 23]),
        ("an endless query", |s| s.connection(0, 4, 5), [900, 1]),
        ("a transaction", |s| s.activity.has_open_transaction = true, [900, 900]),
    ];
    for (name, script, expected) in rows {
        assert_eq!(idle_after(|_| {}, script), expected, "{name}");
    }
}

#[test]
fn adaptive_sleep_allows_for_a_transaction_that_it_cannot_see() {
    assert_eq!(idle_after(|it| it.is_cautious = true, |s| s.connection(0, 10_000, 10_000)), [20, 20]);
    assert_eq!(idle_after(|it| it.is_cautious = true, |s| s.connection(s.second * 36, 0, 0)), [30, 30]);
}

#[test]
fn the_processes_of_a_tcp_server_are_work_only_while_they_compute() {
    assert_eq!(idle_after(|it| it.is_tcp = true, |s| _ = s.thread(Some(1), Waiting)), [1, 1]);
    assert_eq!(idle_after(|it| it.is_tcp = true, |s| _ = s.thread(Some(1), Active)), [1000, 1000]);
}
