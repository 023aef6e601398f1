//! The commands for a disk, one JSON line each. The response to each has the counters.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "command", deny_unknown_fields)]
pub enum Command {
    /// Cut the power, which returns immediately. Unsynced data is lost, and all open files return EIO from then on. Newly
    /// opened files have the durable content.
    Cut {
        survivors: Survivors,
    },
    /// The same after the next write, so that there is certainly unsynced data.
    CutAtWrite {
        survivors: Survivors,
    },
    /// Refuse writes that need new space with ENOSPC until [`Command::Heal`], and syncs of earlier ones, whose data is lost.
    /// With `overwrites`, refuse all writes, as a copy-on-write file system does.
    Full {
        overwrites: bool,
    },
    /// Let this many of the next syncs fail with EIO and lose their data. As on Linux since 4.13, every other handle that is
    /// open for the same file also gets the error, at its next sync.
    SyncError {
        syncs: u32,
    },
    /// Delay each sync by this time until [`Command::Heal`].
    Slow {
        sync_ms: u64,
        jitter_ms: u64,
    },
    /// Let all writes and syncs hang until [`Command::Thaw`] or [`Command::Heal`]. Reads still work. As on a frozen file
    /// system, a process that hangs there does not end even if it is killed.
    Freeze,
    Thaw,
    /// End all faults.
    Heal,
    /// Only return the counters.
    Counters,
}

/// Which unsynced data survives a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Survivors {
    None,
    /// At random, from a seed: each write is lost, kept or torn at sectors; directory changes survive up to some time.
    Some {
        seed: u64,
    },
}

/// The events since the disk was mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    pub writes: u64,
    pub written_bytes: u64,
    /// Successful syncs of files and directories.
    pub syncs: u64,
    /// Writes, creations and syncs refused because the disk was full.
    pub refused_full: u64,
    pub failed_syncs: u64,
    /// The inode of the file or directory whose sync failed last.
    pub failed_inode: u64,
    pub slowed_syncs: u64,
    /// Writes and syncs that had to wait because the disk was frozen.
    pub frozen_requests: u64,
    pub cuts: u64,
    /// Unsynced bytes that power cuts have lost.
    pub dropped_bytes: u64,
    /// Unsynced bytes that survived power cuts.
    pub survived_bytes: u64,
    pub torn_writes: u64,
    /// Directory changes that power cuts have lost.
    pub dropped_entries: u64,
    /// Requests on files that were opened before a power cut.
    pub stale_requests: u64,
    /// Unsynced bytes at present.
    pub dirty_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip_through_json() {
        for (command, text) in [
            (Command::Cut { survivors: Survivors::None }, r#"{"command":"cut","survivors":"none"}"#),
            (
                Command::Cut { survivors: Survivors::Some { seed: 7 } },
                r#"{"command":"cut","survivors":{"some":{"seed":7}}}"#,
            ),
            (Command::SyncError { syncs: 1 }, r#"{"command":"sync-error","syncs":1}"#),
            (Command::Full { overwrites: false }, r#"{"command":"full","overwrites":false}"#),
        ] {
            assert_eq!(serde_json::to_string(&command).unwrap(), text);
            assert_eq!(serde_json::from_str::<Command>(text).unwrap(), command);
        }
        assert!(serde_json::from_str::<Command>(r#"{"command":"explode"}"#).is_err());
    }
}
