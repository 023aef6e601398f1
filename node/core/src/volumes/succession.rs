//! How one copy of a volume replaces another. No copy is given up before its successor has opened.
//!
//! * For a restore, the home makes the successor while the app still runs. Then the app stops, and the two change places.
//! * For a move or a resize, the old copy stays the home until the new one opens.
//! * If the home cannot take part, as at a failover, its copy becomes the [`Previous`] one.
//!
//! A successor that cannot be made is a [`Setback`], and the app continues on the copy that it had.

use serde::{Deserialize, Serialize};

use super::{Home, Volume};
use crate::ids::{CopyId, NodeId};
use crate::units::{Millis, Timestamp};
use crate::version::Version;

/// Before this cluster version, a restore gives up the copy at once, and a drain stops the app without a check.
pub const SUCCESSION_SINCE: Version = Version(19);
/// How long a failed restore or move is reported. A drain then tries again, which restarts the app.
const SETBACK_LASTS: Millis = Millis::from_secs(600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// The new files are ready and the present ones can be saved, so the instances stop.
    Stop,
    /// The volume is closed and unused. `copy`: the successor on its home. `None` if the content was only verified.
    Finish {
        revision: u64,
        copy: Option<CopyId>,
    },
    Fail(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Previous {
    pub home: Home,
    /// A copy with a lower one was rolled back.
    pub revision: u64,
}

/// A successor that could not be made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setback {
    pub attempt: Attempt,
    pub at: Timestamp,
    /// It may name a file.
    pub why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    /// Also an import.
    Restore,
    Resize,
    /// To this node. Also the first copy after a failover.
    Move(NodeId),
}

/// What a host has left for new copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    pub free_bytes: u64,
    /// Whether a copy without a log is an image, which takes the whole size of its volume.
    pub has_images: bool,
}

impl Room {
    pub(crate) fn holds<'a>(self, volumes: impl Iterator<Item = &'a Volume>) -> bool {
        // An image also has the tables and the journal of its file system.
        let bytes = |volume: &Volume| {
            if self.has_images && !volume.is_replicated() && !volume.is_elastic {
                volume.size_bytes() / 8 * 9
            } else {
                volume.used_bytes()
            }
        };
        volumes.map(bytes).sum::<u64>() <= self.free_bytes
    }
}

impl Volume {
    /// The setback that its owner should still hear of. That of a resize lasts for as long as the copy has its old size.
    pub fn recent_setback(&self, now: Timestamp) -> Option<&Setback> {
        self.setback.as_ref().filter(|it| it.attempt == Attempt::Resize || now < it.at + SETBACK_LASTS)
    }

    /// The previous copy, if the volume should return to it because its successor could not be made.
    pub fn fallback(&self) -> Option<Previous> {
        if self.setback.is_some() && self.restoring.is_none() { self.previous } else { None }
    }

    /// Its home, or else that of its previous copy.
    pub(crate) fn last_home(&self) -> Option<Home> {
        self.home.or(self.previous.map(|previous| previous.home))
    }

    pub(super) fn leave_home(&mut self, version: Version) {
        // Nothing is left of an epoch that has ended.
        let has_files = self.log.take().is_none();
        if let Some(home) = self.home.take()
            && has_files
            && version >= SUCCESSION_SINCE
        {
            self.previous = Some(Previous { home, revision: self.revision });
        }
        self.setback = None;
        self.revision += 1;
    }

    /// Makes a new copy the current one. The failure of a restore stays on record.
    pub(crate) fn move_to(&mut self, home: Home) {
        self.home = Some(home);
        self.log = None;
        self.previous = None;
        self.is_resize_postponed = false;
        self.setback.take_if(|setback| setback.attempt != Attempt::Restore);
    }

    /// Does nothing unless it is being restored.
    pub(crate) fn finish_restore(&mut self, successor: Option<Home>, now: Timestamp, version: Version) {
        let Some((cause, content)) = self.restoring.take() else { return };
        self.history.mark_replaced();
        self.add_snapshot(cause, content, now, version);
        self.leave_home(version);
        if let Some(home) = successor {
            self.move_to(home);
        }
    }

    /// Cancels the restore that is under way, if there is one.
    pub(crate) fn fail_restore(&mut self, why: String, now: Timestamp) {
        if self.restoring.take().is_some() {
            self.setback = Some(Setback { attempt: Attempt::Restore, at: now, why });
        }
    }
}
