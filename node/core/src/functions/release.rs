//! Whether the accessories of a version have been ready, and its `release` command has passed. Until then, no instance of the
//! version serves.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Function, Functions, Restart, Spec, Version};
use crate::ids::FunctionName;
use crate::private::Private;
use crate::units::Timestamp;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    /// Also for a version without such a command.
    #[default]
    Passed,
    /// It runs or has yet to run. It is started only while its version is the current one.
    Due { interruptions: u32 },
    /// It is not run again until the next deployment.
    Failed {
        at: Timestamp,
        reason: Private,
        /// See [`Instance::observed`](crate::instances::Instance::observed).
        observed: Option<String>,
    },
    /// An accessory has not been ready yet. `is_due`: whether the command must run afterwards.
    Waiting { is_due: bool },
    /// The program of an accessory has exited with 0, and is not run again until the next deployment.
    Completed,
}

impl Release {
    /// For a spec that is being deployed.
    pub(super) fn of(spec: &Spec) -> Release {
        Release::after_accessories(spec, spec.app.release.is_some())
    }

    /// For a new version whose command, if it has one, may have passed earlier.
    pub(super) fn after_accessories(spec: &Spec, is_due: bool) -> Release {
        if spec.awaited_keys().is_empty() { Release::due_if(is_due) } else { Release::Waiting { is_due } }
    }

    pub(crate) fn due_if(is_due: bool) -> Release {
        if is_due { Release::Due { interruptions: 0 } } else { Release::Passed }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self, Release::Waiting { .. })
    }

    pub fn has_passed(&self) -> bool {
        *self == Release::Passed
    }

    pub fn is_due(&self) -> bool {
        matches!(self, Release::Due { .. })
    }

    pub fn has_failed(&self) -> bool {
        matches!(self, Release::Failed { .. })
    }
}

impl Function {
    /// Whether the current version fails to start, so that nobody should wait for it any longer.
    pub fn has_failed_for_good(&self) -> bool {
        self.health.is_crash_loop() || self.has_given_way() || self.current().release.has_failed()
    }

    /// Whether those that come after its current version may start.
    pub(crate) fn has_come_up(&self) -> bool {
        let current = self.current();
        current.release == Release::Completed || current.has_worked && current.spec.restart() != Restart::No
    }

    /// The version that worked last. If none was ever launched, a release still must not take the function out of service.
    pub(super) fn last_good(&self) -> Option<&Version> {
        let released = || self.versions.iter().rfind(|version| version.release.has_passed());
        self.worked().next().or_else(|| if self.current().release.has_passed() { None } else { released() })
    }
}

impl Functions {
    pub(crate) fn set_release(&mut self, name: &FunctionName, number: u64, release: Release) {
        let Ok(mut function) = self.copy_of(name) else { return };
        if let Some(version) = function.versions.iter_mut().find(|version| version.number == number) {
            version.release = release;
            self.by_name.insert(name.clone(), Arc::new(function));
        }
    }
}
