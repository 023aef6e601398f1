//! Makes the kernel's OOM killer choose an instance before its node. The node's unit lowers `oom_score_adj`, which every child
//! would inherit.

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

/// As if an instance used a tenth of the memory more than it does. That also protects a node that has no unit, and still lets
/// the kernel choose another program that has taken much more.
const OF_INSTANCES: i32 = 100;

/// The `oom_score_adj` of instances.
#[derive(Clone, Debug)]
pub struct OomScore(String);

impl OomScore {
    /// It is never below that of this process.
    pub fn for_instances() -> Self {
        let own = std::fs::read_to_string("/proc/self/oom_score_adj").ok();
        let own = own.and_then(|text| text.trim().parse::<i32>().ok()).unwrap_or(0);
        OomScore(own.max(OF_INSTANCES).to_string())
    }

    /// One that has taken more than it has reserved goes before those that have not.
    pub(crate) fn for_growing() -> Self {
        OomScore("600".to_owned())
    }

    /// Gives it to this process. With `CAP_SYS_RESOURCE`, it also becomes the lowest that its children can choose. Only makes
    /// system calls, so it is safe between fork and exec.
    pub fn apply(&self) {
        let file = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty());
        let _without_proc = file.and_then(|file| nix::unistd::write(file, self.0.as_bytes()));
    }
}
