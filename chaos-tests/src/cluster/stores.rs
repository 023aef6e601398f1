//! Copies, rolls back, wipes and damages the data directories of nodes.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use muster_testing::wait::until_blocking;
use tempfile::TempDir;

use super::{Cluster, settings};

/// A copy of a data directory. Dropping it removes the copy.
#[derive(Debug)]
pub struct DataCopy(TempDir);

/// What happens to the file of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// All its bytes are replaced.
    Overwritten,
    /// Only its first block is left.
    Truncated,
}

const BLOCK_BYTES: u64 = 4_096;

impl Cluster {
    /// Copies a node's data directory, like a snapshot of its disk. A running node is paused meanwhile.
    pub fn copy_data(&self, n: u64) -> Result<DataCopy> {
        let to = tempfile::tempdir_in(self.dir()).context("cannot create a directory for the copy")?;
        let is_running = self.running().contains(&n);
        if is_running {
            self.pause(n)?;
        }
        // A signal takes a moment, in which the node may still remove a file.
        let copied = until_blocking("the data is copied", || copy(&self.data_dir(n), to.path()));
        if is_running {
            self.resume(n)?;
        }
        copied.map(|()| DataCopy(to))
    }

    /// Replaces a node's data directory by a copy. The node must not run.
    pub fn roll_back(&self, n: u64, to: &DataCopy) -> Result<()> {
        self.wipe(n)?;
        copy(to.0.path(), &self.data_dir(n))
    }

    /// Removes a node's data directory, even if the node runs.
    pub fn wipe(&self, n: u64) -> Result<()> {
        // A running node may add files meanwhile.
        until_blocking("the data is removed", || match fs::remove_dir_all(self.data_dir(n)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        })
    }

    /// Removes the file outside of the data directory from which a node knows that it is a member.
    pub fn remove_member_file(&self, n: u64) -> Result<()> {
        let name = settings::data_dir(n, self.disks.contains_key(&n)).replace('/', "-");
        match fs::remove_file(self.dir().join(format!("{name}.member"))) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).context("cannot remove the member file")
            }
            _ => Ok(()),
        }
    }

    /// Damages a node's store, and leaves its other files. The node must not run.
    pub fn damage_store(&self, n: u64, damage: Damage) -> Result<()> {
        let mut file =
            File::options().write(true).open(self.database_file(n)).context("cannot open the store")?;
        match damage {
            Damage::Truncated => file.set_len(BLOCK_BYTES)?,
            Damage::Overwritten => {
                let mut garbage = io::repeat(0xa5).take(file.metadata()?.len());
                io::copy(&mut garbage, &mut file)?;
            }
        }
        file.sync_all().context("cannot sync the store")
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let ran = Command::new("cp").arg("-RpT").args([from, to]).output().context("cannot run cp")?;
    ensure!(ran.status.success(), "cp: {}", String::from_utf8_lossy(&ran.stderr));
    Ok(())
}
