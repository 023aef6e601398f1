//! Removes a cluster and checks that no node has panicked.

use muster_local::docker;

use super::{Cluster, Engine, cleanup};

/// How much of a node's log a failed test prints.
const LOG_TAIL_LINES: usize = 60;

impl Cluster {
    pub(super) fn log_tail(&self, n: u64) -> String {
        tail(&self.log(n))
    }

    /// The end of each node's log.
    pub fn log_tails(&self) -> String {
        let tail = |n: &u64| format!("--- the end of node {n}'s log\n{}", self.log_tail(*n));
        let guest =
            |n: u64| format!("--- the end of the guest {n}'s log\n{}", self::tail(&self.guest_log(n)));
        let guests = self.guest_numbers().into_iter().map(guest);
        self.nodes.keys().map(tail).chain(guests).collect::<Vec<_>>().join("\n")
    }

    /// One message for each node whose log has a panic.
    pub(super) fn panics(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let own = self.nodes.values().chain(&self.retired).map(|node| (node.address.id, node.log()));
        let guests = self.guest_numbers().into_iter().map(|n| (n, self.guest_log(n)));
        for (n, log) in own.chain(guests) {
            let panics = log.lines().filter(|line| line.contains("panicked at")).count();
            if panics > 0 {
                problems.push(format!("node {n} panicked {panics} times:\n{}", tail(&log)));
            }
        }
        problems
    }

    fn take_down(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for n in self.numbers() {
            if let Err(error) = self.kill(n) {
                problems.push(format!("{error:#}"));
            }
        }
        self.numbers().into_iter().for_each(|n| self.lose_memory(n));
        problems.extend(self.end_guests().err().map(|error| format!("{error:#}")));
        for node in self.numbers().into_iter().chain(self.guest_numbers()) {
            problems.extend(self.remove_sandboxes(node).err().map(|error| format!("{error:#}")));
        }
        problems.extend(cleanup::kill_processes_of(self.dir.path()).err().map(|error| format!("{error:#}")));
        if self.engine == Engine::Docker && !self.id.is_empty() {
            let removed =
                docker::remove_containers(&self.id).and_then(|()| docker::remove_package_images(&self.id));
            problems.extend(removed.err().map(|error| error.to_string()));
        }
        problems
    }
}

/// Prints the problems, and panics if there are any, unless the test fails already.
pub(super) fn fail_on(problems: &[String]) {
    if !problems.is_empty() {
        eprintln!("{}", problems.join("\n"));
        assert!(std::thread::panicking(), "the teardown of the cluster failed: {}", problems.join("; "));
    }
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

impl Drop for Cluster {
    /// # Panics
    /// If something could not be removed, or a node has panicked, unless the test fails already.
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tails());
        }
        let mut problems = self.take_down();
        problems.extend(self.panics());
        fail_on(&problems);
    }
}
