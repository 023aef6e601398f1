//! Limits on memory, processor time and processes, with cgroups of version 1 or 2.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::cgroup_home::{self, Home, is_writable};
use super::node_share;
use crate::cgroup::{self, MOUNT};

/// The parent of all sandboxes. Together they get the share of one process, so they cannot starve their node.
const PARENT: &str = "muster";
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// Sandboxes join it only if the kernel has weights for it.
const DISK_OF_V1: &str = "blkio";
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
    pub(super) async fn parent(memory_max_mb: Option<u64>) -> Cgroups {
        let is_v2 = cgroup::is_v2();
        let home = if is_v2 { Home::find() } else { None };
        let within = match &home {
            Some(home) => home.prepare().await.ok(),
            None => None,
        };
        let folder = |controller: &str| {
            if is_v2 {
                let parent = create_parent(within.as_ref()?)?;
                let enable = |folder: &Path| {
                    fs::write(folder.join("cgroup.subtree_control"), format!("+{controller}"))
                };
                enable(parent.parent()?).and_then(|()| enable(&parent)).ok().map(|()| parent)
            } else {
                create_parent(&cgroup::own(controller)?)
            }
        };
        let folders = CONTROLLERS.iter().filter_map(|name| Some(((*name).to_owned(), folder(name)?)));
        let mut cgroups = Cgroups { is_v2, folders: folders.collect() };
        if let Some((home, parent)) = home.zip(cgroups.folders.values().next()) {
            home.copy_limits(parent);
            // Not for the children, so that the weight applies to all of them together.
            let _no_controller = fs::write(parent.with_file_name("cgroup.subtree_control"), "+io");
            node_share::lower_disk_weight(parent);
        }
        if let Some(parent) = if is_v2 { None } else { folder(DISK_OF_V1) } {
            if node_share::lower_disk_weight(&parent) {
                cgroups.folders.insert(DISK_OF_V1.to_owned(), parent);
            } else {
                let _in_use = fs::remove_dir(parent);
            }
        }
        if let Some((parent, max_mb)) = cgroups.memory_folder().zip(memory_max_mb)
            && let Err(error) = node_share::limit_memory(parent, max_mb)
        {
            tracing::warn!(%error, "the sandboxes are not limited to {max_mb} MiB in all until the node's next start");
        }
        cgroups
    }

    /// The limits that [`Cgroups::parent`] would lack. Changes nothing.
    pub(super) fn would_miss() -> Vec<&'static str> {
        let is_v2 = cgroup::is_v2();
        let home = if is_v2 { Home::find() } else { None };
        let offered = home.map(|home| home.controllers()).unwrap_or_default();
        let folder = |controller: &str| {
            if is_v2 {
                if offered.split_whitespace().any(|it| it == controller) { cgroup::own("") } else { None }
            } else {
                cgroup::own(controller).filter(|own| is_writable(own))
            }
        };
        let folders = CONTROLLERS.iter().filter_map(|name| Some(((*name).to_owned(), folder(name)?)));
        let mut missing = Cgroups { is_v2, folders: folders.collect() }.missing();
        // The node's own cgroup may not have the controller's files yet.
        missing.retain(|limit| !is_v2 || *limit != "swap");
        missing
    }

    /// Removes the parent of all sandboxes, unless another node has some in it.
    pub(super) async fn remove_parent(&self) {
        if self.remove().is_ok()
            && let Some(parent) = self.folders.values().next()
        {
            cgroup_home::release(parent).await;
        }
    }

    pub(super) fn is_gone(&self) -> bool {
        self.folders.values().any(|folder| !folder.exists())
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
            // A parent that another node has removed needs its settings again, so this does not create it.
            fs::create_dir(&folder).or_else(|error| if folder.exists() { Ok(()) } else { Err(error) })?;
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

    pub(super) fn limit(&self, memory_mb: u32, cpu_millis: u32) -> io::Result<()> {
        let memory = u64::from(memory_mb.max(MEMORY_MIN_MB)) << 20;
        let millis = u64::from(cpu_millis.max(CPU_MIN_MILLIS));
        // Microseconds in each period of 100 ms.
        let quota = millis * 100;
        let swap = self.swap_setting();
        let settings = if self.is_v2 {
            [("memory.max", memory), (swap, 0), ("cpu.max", quota), ("cpu.weight", (millis / 10).min(10_000))]
        } else {
            [
                ("memory.limit_in_bytes", memory),
                (swap, memory),
                ("cpu.cfs_quota_us", quota),
                ("cpu.shares", millis),
            ]
        };
        // The limit of version 1 is one for memory and swap together, so it does not keep pages out of swap.
        if let Some(file) = self.file("memory.swappiness").filter(|file| file.exists()) {
            fs::write(file, "0")?;
        }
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

    pub(super) fn memory_folder(&self) -> Option<&PathBuf> {
        self.folders.get("memory")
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
    let parent = within.join(PARENT);
    (is_writable(within) && fs::create_dir_all(&parent).is_ok()).then_some(parent)
}
