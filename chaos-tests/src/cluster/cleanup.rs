//! Removes everything that a cluster leaves, also if the test fails or its process is killed.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::{Context, Result, ensure};
use muster_testing::wait::until_blocking;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Reads stdin, a pipe that the test's process holds. If the pipe ends without `done`, the process has died, and the
/// script removes the cluster in the folder `$0`.
const GUARD: &str = r#"
if read -r word && [ "$word" = done ]; then exit 0; fi
dir=$0
for proc in /proc/[0-9]*; do
    pid=${proc#/proc/}
    [ "$pid" = $$ ] && continue
    cwd=$(readlink "$proc/cwd" 2>/dev/null)
    case "$(tr '\0' ' ' <"$proc/cmdline" 2>/dev/null) $cwd/" in
        *"$dir/"*) kill -KILL "$pid" 2>/dev/null ;;
    esac
done
if [ -s "$dir/cluster_id" ] && command -v docker >/dev/null; then
    label="label=muster.cluster=$(cat "$dir/cluster_id")"
    docker ps --all --quiet --filter "$label" | xargs -r docker rm --force --volumes
    docker images --format '{{.Repository}}:{{.Tag}}' | grep "^muster-package/$(cat "$dir/cluster_id")-" | xargs -r docker rmi
    docker network ls --quiet --filter "$label" | xargs -r docker network rm
    rm -rf "/dev/shm/muster-$(cat "$dir/cluster_id")"-*-changes
fi >/dev/null 2>&1
while read -r _ mounted _; do
    case $mounted in "$dir"/*) umount -l "$mounted" 2>/dev/null ;; esac
done </proc/mounts
rm -rf "$dir"
"#;

/// The file in the cluster's folder with the id that labels its containers, for the guard.
pub(super) const CLUSTER_ID_FILE: &str = "cluster_id";

/// Removes the cluster if this process dies before it has done so.
#[derive(Debug)]
pub(super) struct Guard {
    shell: Child,
    pipe: Option<ChildStdin>,
}

impl Guard {
    pub(super) fn over(dir: &Path) -> Result<Self> {
        let mut shell = Command::new("sh")
            .arg("-c")
            .arg(GUARD)
            .arg(dir)
            .current_dir("/")
            // Ctrl-C sends a signal to the test's process group, which must not end the guard.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot start the cluster's guard")?;
        let pipe = shell.stdin.take();
        Ok(Guard { shell, pipe })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let finished = self.pipe.take().is_some_and(|mut pipe| pipe.write_all(b"done\n").is_ok());
        if !finished {
            eprintln!("the cluster's guard was gone before the cluster");
        }
        let _status = self.shell.wait();
    }
}

/// Processes that belong to the cluster in `dir`: nodes, with a path in the folder among their arguments, and
/// instances, whose working directory or sandbox is in it.
pub fn processes_of(dir: &Path) -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let inside = dir.as_os_str().as_encoded_bytes();
    let belongs = |pid: &u32| {
        let named = fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|words| {
            let mut words = words.split(|byte| *byte == 0);
            words.any(|word| word.strip_prefix(inside).is_some_and(|rest| rest.starts_with(b"/")))
        });
        let link =
            |name| fs::read_link(format!("/proc/{pid}/{name}")).ok().filter(|path| path.starts_with(dir));
        named
            || link("cwd").is_some()
            || link("fd/1").is_some_and(|pipe| pipe.iter().any(|name| name == "sandbox"))
    };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(belongs).collect()
}

/// Kills the cluster's processes and waits until they are gone.
pub(super) fn kill_processes_of(dir: &Path) -> Result<()> {
    until_blocking("the processes have ended", || {
        let left = processes_of(dir);
        for pid in &left {
            if let Ok(pid) = i32::try_from(*pid) {
                // It may have gone meanwhile.
                let _gone = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        ensure!(left.is_empty(), "processes {left:?} survive SIGKILL");
        Ok(())
    })
}
