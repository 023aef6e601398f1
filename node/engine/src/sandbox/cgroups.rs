//! Limits on memory, processor time and processes, with cgroups of version 1 or 2.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_core::functions::Spec;
use serde::{Deserialize, Serialize};

const MOUNT: &str = "/sys/fs/cgroup";
/// The parent of all sandboxes. Together they get the share of one process, so they cannot starve their node.
const PARENT: &str = "muster";
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// The same limits as for containers of Docker.
const PIDS_MAX: u64 = 512;
const MEMORY_MIN_MB: u32 = 6;
const CPU_MIN_MILLIS: u32 = 10;
/// Version 1 does not count socket buffers as memory. Version 2 does, and has no such setting.
const SOCKET_BUFFERS: &str = "memory.kmem.tcp.limit_in_bytes";

/// One cgroup, with its folder for each controller that the host allows. In version 2 these are all the same.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Cgroups {
    is_v2: bool,
    folders: BTreeMap<String, PathBuf>,
}

impl Cgroups {
    /// Finds or creates the parent of all sandboxes.
    pub(super) fn parent() -> Cgroups {
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = |controller: &str| {
            let mut lines = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
            let path = lines.find(|(names, _)| names.split(',').any(|name| name == controller))?.1;
            let top = Path::new(MOUNT).join(controller);
            // A container without a cgroup namespace has its own cgroup mounted at the top.
            Some(if top.join(path).exists() { top.join(path) } else { top })
        };
        let is_v2 = Path::new(MOUNT).join("cgroup.controllers").exists();
        if is_v2 && own("").is_some_and(|own| own == Path::new(MOUNT)) {
            let _reported_as_missing = leave_top();
        }
        let folder = |controller: &str| match is_v2 {
            false => create_parent(&own(controller)?),
            // A cgroup with processes cannot have children with limits. So this takes the highest one that the user owns.
            true => {
                let own = own("")?;
                let above: Vec<&Path> = own.ancestors().take_while(|path| path.starts_with(MOUNT)).collect();
                let parent = above.into_iter().rev().find_map(create_parent)?;
                let enable = |folder: &Path| {
                    fs::write(folder.join("cgroup.subtree_control"), format!("+{controller}"))
                };
                enable(parent.parent()?).and_then(|()| enable(&parent)).ok().map(|()| parent)
            }
        };
        let folders = CONTROLLERS.iter().filter_map(|name| Some(((*name).to_owned(), folder(name)?)));
        Cgroups { is_v2, folders: folders.collect() }
    }

    /// The limits that cannot be set.
    pub(super) fn missing(&self) -> Vec<&'static str> {
        let mut missing: Vec<_> =
            CONTROLLERS.into_iter().filter(|name| !self.folders.contains_key(*name)).collect();
        let has_swap = fs::read_to_string("/proc/swaps").is_ok_and(|table| table.lines().count() > 1);
        if has_swap && self.file(self.swap_setting()).is_some_and(|file| !file.exists()) {
            missing.push("swap");
        }
        missing
    }

    pub(super) fn child(&self, name: &str) -> Cgroups {
        let folders = self.folders.iter().map(|(controller, folder)| (controller.clone(), folder.join(name)));
        Cgroups { is_v2: self.is_v2, folders: folders.collect() }
    }

    /// Returns the files through which a process with one thread joins. `tasks` avoids a lock that takes milliseconds.
    pub(super) fn create(&self) -> io::Result<Vec<PathBuf>> {
        let create = |folder: PathBuf| {
            fs::create_dir_all(&folder)?;
            fs::set_permissions(&folder, Permissions::from_mode(0o755))?;
            Ok(folder.join(if self.is_v2 { "cgroup.procs" } else { "tasks" }))
        };
        self.views().into_values().map(create).collect()
    }

    /// The folders by their usual paths, at which runtimes such as Java's and Go's read their limits.
    pub(super) fn views(&self) -> BTreeMap<PathBuf, PathBuf> {
        let path = |controller: &str| Path::new(MOUNT).join(if self.is_v2 { "" } else { controller });
        self.folders.iter().map(|(controller, folder)| (path(controller), folder.clone())).collect()
    }

    pub(super) fn limit(&self, spec: &Spec) -> io::Result<()> {
        let memory = u64::from(spec.memory_mb.max(MEMORY_MIN_MB)) << 20;
        let millis = u64::from(spec.cpu_millis.max(CPU_MIN_MILLIS));
        // Microseconds in each period of 100 ms.
        let quota = millis * 100;
        let swap = self.swap_setting();
        let settings = match self.is_v2 {
            true => [
                ("memory.max", memory),
                (swap, 0),
                ("cpu.max", quota),
                ("cpu.weight", (millis / 10).min(10_000)),
            ],
            false => [
                ("memory.limit_in_bytes", memory),
                (swap, memory),
                ("cpu.cfs_quota_us", quota),
                ("cpu.shares", millis),
            ],
        };
        for (name, value) in settings.into_iter().chain([("pids.max", PIDS_MAX), (SOCKET_BUFFERS, memory)]) {
            if let Some(file) =
                self.file(name).filter(|file| ![swap, SOCKET_BUFFERS].contains(&name) || file.exists())
            {
                fs::write(file, value.to_string())
                    .map_err(|error| io::Error::other(format!("{name}: {error}")))?;
            }
        }
        Ok(())
    }

    pub(super) fn ran_out_of_memory(&self) -> bool {
        let file = self.file(if self.is_v2 { "memory.events" } else { "memory.oom_control" });
        let events = file.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        events.lines().any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0"))
    }

    /// Fails while it has processes.
    pub(super) fn remove(&self) -> io::Result<()> {
        self.folders.values().try_for_each(|folder| match fs::remove_dir(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }

    fn swap_setting(&self) -> &'static str {
        if self.is_v2 { "memory.swap.max" } else { "memory.memsw.limit_in_bytes" }
    }

    fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.folders.get(name.split('.').next()?)?.join(name))
    }
}

fn create_parent(within: &Path) -> Option<PathBuf> {
    nix::unistd::access(&within.join("cgroup.procs"), nix::unistd::AccessFlags::W_OK).ok()?;
    let parent = within.join(PARENT);
    fs::create_dir_all(&parent).ok().map(|()| parent)
}

/// In a container, the highest cgroup is not that of the host, so it must have no processes of its own.
fn leave_top() -> io::Result<()> {
    let top = Path::new(MOUNT);
    // The host's root cgroup has no such file.
    top.join("cgroup.type").metadata()?;
    fs::create_dir_all(top.join("node"))?;
    fs::read_to_string(top.join("cgroup.procs"))?
        .lines()
        .try_for_each(|pid| fs::write(top.join("node/cgroup.procs"), pid))
}
