//! Reads about processes and threads in `/proc`. What has ended, or is hidden from the node, is missing in the results.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// The unit of times in `/proc`. It is the same on all architectures that Muster runs on.
pub(crate) const CLOCK_TICK: Duration = Duration::from_millis(10);

/// A part of proc_pid_stat(5).
pub(crate) struct Stat {
    pub state: char,
    pub parent: i32,
    /// Since the host's boot, rounded down.
    pub started: Duration,
}

impl Stat {
    pub(crate) fn of(thread: i32) -> Option<Stat> {
        let text = of_thread(thread, "stat")?;
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks: u64 = fields.get(19)?.parse().ok()?;
        let started = Duration::from_millis(ticks) * CLOCK_TICK.subsec_millis();
        Some(Stat { state: fields[0].chars().next()?, parent: fields[1].parse().ok()?, started })
    }

    /// Whether it runs, or waits for a core or a disk.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.state, 'R' | 'D')
    }
}

/// The name of a thread need not be UTF-8.
pub(crate) fn of_thread(thread: i32, file: &str) -> Option<String> {
    Some(
        String::from_utf8_lossy(&fs::read(format!("/proc/{thread}/task/{thread}/{file}")).ok()?).into_owned(),
    )
}

pub(crate) fn threads(pid: i32) -> impl Iterator<Item = i32> {
    numbers(format!("/proc/{pid}/task"))
}

/// The descriptors of a process, each with the name of its file.
pub(crate) fn open_files(pid: i32) -> impl Iterator<Item = (i32, PathBuf)> {
    numbers(format!("/proc/{pid}/fd"))
        .filter_map(move |fd| Some((fd, fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok()?)))
}

fn numbers(directory: String) -> impl Iterator<Item = i32> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}
