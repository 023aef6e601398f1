//! The nodes' logs.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use muster_local::Cluster;

use super::Failure;

const POLL: Duration = Duration::from_millis(200);
/// Levels that say nothing is wrong.
const QUIET: [&str; 3] = ["INFO", "DEBUG", "TRACE"];

pub(super) async fn print(cluster: &Cluster, n: u64, follow: bool) -> Result<(), Failure> {
    let path = cluster.log_file(n);
    let log = File::open(&path);
    let mut log = log.map_err(|error| Failure::failed(format!("cannot open {}: {error}", path.display())))?;
    loop {
        io::copy(&mut log, &mut io::stdout().lock())?;
        io::stdout().flush()?;
        if !follow {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Reads what a node logs from now on.
pub(super) struct Follower {
    path: PathBuf,
    log: Option<File>,
    /// The last line, while its end is missing.
    partial: Vec<u8>,
}

impl Follower {
    /// `read` is how much of the log is known already.
    pub(super) fn new(path: PathBuf, read: u64) -> Self {
        let log = File::open(&path).ok().and_then(|mut log| {
            io::Seek::seek(&mut log, io::SeekFrom::Start(read)).ok()?;
            Some(log)
        });
        Follower { path, log, partial: Vec::new() }
    }

    /// New lines that tell of a problem.
    pub(super) fn problems(&mut self) -> Vec<String> {
        if self.log.is_none() {
            self.log = File::open(&self.path).ok();
        }
        let Some(log) = &mut self.log else { return Vec::new() };
        // What cannot be read now is read the next time.
        let _read = log.read_to_end(&mut self.partial);
        let Some(end) = self.partial.iter().rposition(|byte| *byte == b'\n') else { return Vec::new() };
        let rest = self.partial.split_off(end + 1);
        let lines = std::mem::replace(&mut self.partial, rest);
        let lines = String::from_utf8_lossy(&lines).into_owned();
        lines.lines().filter(|line| is_problem(line)).map(str::to_owned).collect()
    }
}

/// Every line but those of a quiet level, which stands behind the time. Panics have none.
fn is_problem(line: &str) -> bool {
    !line.split_whitespace().nth(1).is_some_and(|level| QUIET.contains(&level)) && !line.trim().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_whole_lines_above_info() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut follower = Follower::new(path.clone(), 0);
        assert!(follower.problems().is_empty(), "there is no log yet");
        let mut log = File::create(&path).unwrap();
        log.write_all(b"2026-12-17T22:00:00Z  INFO muster: up\n2026-12-17T22:00:00Z  WARN mus").unwrap();
        assert!(follower.problems().is_empty(), "the line is not complete");
        log.write_all(b"ter: slow\nthread 'main' panicked at x\n").unwrap();
        assert_eq!(
            follower.problems(),
            ["2026-12-17T22:00:00Z  WARN muster: slow", "thread 'main' panicked at x"]
        );
    }
}
