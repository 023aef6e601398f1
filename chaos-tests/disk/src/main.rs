//! `muster-faultdisk`: reads the mount point and then commands from stdin, one per line, and responds to each with a line.
//! Unmounts and ends at the end of stdin.

use std::io::{BufRead, Write, stdin, stdout};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use muster_faultdisk::disk::Disk;
use muster_faultdisk::{Command, serve};
use nix::mount::{MntFlags, umount2};
use parking_lot::Mutex;

fn main() -> Result<()> {
    let mut lines = stdin().lock().lines();
    let point = PathBuf::from(lines.next().context("the first line of stdin must be the mount point")??);
    let disk = Arc::new(Mutex::new(Disk::default()));
    let session =
        serve(Arc::clone(&disk), &point).with_context(|| format!("cannot mount at {}", point.display()))?;
    let served = execute(&disk, lines);
    // Immediately, even if files are open.
    umount2(&point, MntFlags::MNT_DETACH)
        .with_context(|| format!("cannot unmount {}", point.display()))
        .and(served)?;
    // The connection is closed with the process. The session would wait until no file is open.
    std::mem::forget(session);
    Ok(())
}

fn execute(disk: &Mutex<Disk>, lines: impl Iterator<Item = std::io::Result<String>>) -> Result<()> {
    let answer = |command: &Command| -> Result<()> {
        let counters = disk.lock().execute(command);
        let mut out = stdout().lock();
        serde_json::to_writer(&mut out, &counters)?;
        out.write_all(b"\n")?;
        out.flush().context("cannot write the response")
    };
    answer(&Command::Counters)?;
    for line in lines {
        let line = line?;
        let command = serde_json::from_str(&line).with_context(|| format!("not a command: {line}"))?;
        answer(&command)?;
    }
    Ok(())
}
