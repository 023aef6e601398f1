//! A disk in a separate process, for tests. It survives a killed node, and each disk can lose its power separately.

use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command as Process, Stdio};

use nix::mount::{MntFlags, umount2};
use parking_lot::Mutex;

use crate::control::{Command, Counters};

/// Why this machine does not support it; `None` if it does.
pub fn missing() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("a FUSE mount needs root".into());
    }
    match std::fs::File::options().read(true).write(true).open("/dev/fuse") {
        Ok(_) => None,
        Err(error) => Some(format!("/dev/fuse: {error}")),
    }
}

/// A mounted disk. Dropping it unmounts the disk, even if it is used.
#[derive(Debug)]
pub struct Mount {
    point: PathBuf,
    daemon: Mutex<Daemon>,
}

#[derive(Debug)]
struct Daemon {
    process: Child,
    /// The process ends when this is closed, which also happens if the parent dies.
    commands: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
}

impl Mount {
    /// Starts `program`, which is `muster-faultdisk`, and mounts a new, empty disk.
    ///
    /// # Errors
    /// With the output of the program.
    pub fn start(program: &Path, point: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(point)?;
        let mut process = Process::new(program)
            // The mount point is not an argument, because processes with this path are taken for nodes.
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let commands = process.stdin.take();
        let answers = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let daemon = Mutex::new(Daemon { process, commands, answers });
        let mount = Mount { point: point.to_owned(), daemon };
        let point = point.to_str().ok_or_else(|| io::Error::other("the mount point is not UTF-8"))?;
        mount.ask(point)?;
        Ok(mount)
    }

    pub fn point(&self) -> &Path {
        &self.point
    }

    /// Sends a command and returns the counters after it.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn tell(&self, command: &Command) -> io::Result<Counters> {
        self.ask(&serde_json::to_string(command)?)
    }

    fn ask(&self, line: &str) -> io::Result<Counters> {
        let mut daemon = self.daemon.lock();
        let commands = daemon.commands.as_mut().expect("it is closed only by drop");
        commands.write_all(format!("{line}\n").as_bytes())?;
        let mut answer = String::new();
        daemon.answers.read_line(&mut answer)?;
        if answer.is_empty() {
            return Err(io::Error::other(format!("the disk at {} is gone", self.point.display())));
        }
        Ok(serde_json::from_str(&answer)?)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let daemon = self.daemon.get_mut();
        drop(daemon.commands.take());
        let _status = daemon.process.wait();
        // Only needed if the process died first.
        let _unmounted = umount2(&self.point, MntFlags::MNT_DETACH);
    }
}
