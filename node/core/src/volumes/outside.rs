//! The files that instances write outside of volumes. They are kept in a volume that no instance mounts.
//!
//! An instance leaves its files there when it stops, and the next one inherits the latest snapshot. A snapshot that is replaced
//! by anything but its own continuation is set aside for a week. Each tenant has a copy of that volume, as of any other.
//!
//! *Data* is what an instance has changed since it began to serve, and its keys. What else it has made while it started, it can make
//! again. So that is no reason to refuse a deployment. It may contain the values of secrets, so with those it stays within its version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cause, Content, History};
use crate::functions::{Container, PinnedImage, Protocol, Source, Spec, Version};
use crate::ids::{Generation, InstanceId, PackageDigest, TenantId};
use crate::trash::KEPT_FOR;
use crate::units::Timestamp;

/// The name of such a volume.
pub const OUTSIDE: &str = "outside";
/// Instances of one function whose files are known.
pub(crate) const WRITERS_MAX: usize = 32;
/// Paths that are recorded for one of them. They serve only for messages.
pub const DATA_PATHS_MAX: usize = 8;
/// Stands for the paths of a snapshot that was restored. All of its files count as data.
pub const RESTORED: &str = "restored files";
const SET_ASIDE_MAX: usize = 32;

/// What a host reports about the files of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutsideStep {
    /// It starts with this snapshot.
    Inherit(PackageDigest),
    /// It has data at these paths.
    Note(Vec<String>),
    /// Its files at this moment. The latest note says whether they have data.
    Leave(Content),
}

/// Files of a function or of one of its tenants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFiles {
    pub tenant: Option<TenantId>,
    pub content: Content,
    /// Whether they are those of a further writer. Otherwise the next instance gets them.
    pub is_set_aside: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outside {
    pub writers: BTreeMap<InstanceId, Writer>,
    /// Describes the latest snapshot.
    pub legacy: Option<Legacy>,
    /// Describes the other snapshots.
    pub(crate) set_aside: BTreeMap<u64, SetAside>,
    /// The cluster's newest placement at the last restore. The files of such instances are set aside.
    pub(crate) restored_after: Option<Generation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetAside {
    pub(crate) until: Timestamp,
    pub(crate) writer: Option<InstanceId>,
    /// Whether it has data, and was set aside although nobody has allowed that.
    pub(crate) is_conflict: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The snapshot that its files continue.
    pub base: Option<PackageDigest>,
    pub data: Vec<String>,
    /// Whether its first data came after a deployment that drops it, which therefore was not refused.
    pub(crate) is_late: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Legacy {
    /// `None` if it was restored.
    pub(crate) writer: Option<InstanceId>,
    pub(crate) version: u64,
    pub(crate) setup: Setup,
    pub data: Vec<String>,
    /// See [`Writer::is_late`].
    pub(crate) is_late: bool,
    /// Since when the current version does not get it.
    pub(crate) unused_since: Option<Timestamp>,
}

/// What a version must have in common with another one to get its files. Otherwise these could hide new code or settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    source: Source,
    image: Option<PinnedImage>,
    container: Container,
    env: BTreeMap<String, String>,
    volume_paths: Vec<String>,
    has_tenants: bool,
}

impl Spec {
    /// Whether its instances' files outside of volumes matter. Lambda promises that `/tmp` is scratch space.
    pub fn minds_files(&self) -> bool {
        !self.hosting.has_disposable_files && self.protocol != Protocol::Lambda
    }

    pub fn volume_paths(&self) -> Vec<String> {
        self.hosting.volumes.iter().map(super::VolumeSpec::clean_path).collect()
    }
}

impl Setup {
    pub(crate) fn of(version: &Version) -> Setup {
        let spec = &version.spec;
        Setup {
            source: spec.source.clone(),
            image: version.image,
            container: (*spec.container).clone(),
            env: spec.env.clone(),
            volume_paths: spec.volume_paths(),
            has_tenants: spec.app.tenants.is_some(),
        }
    }

    /// An image that is not resolved yet counts as the same.
    pub(crate) fn suits(&self, spec: &Spec, image: Option<PinnedImage>) -> bool {
        spec.minds_files()
            && self.source == spec.source
            && self.image.zip(image).is_none_or(|(own, other)| own.is_same(&other))
            && self.container == *spec.container
            && self.env == spec.env
            && self.volume_paths == spec.volume_paths()
            && self.has_tenants == spec.app.tenants.is_some()
    }
}

impl Legacy {
    pub(crate) fn goes_to(&self, version: &Version) -> bool {
        let may_be_outdated =
            self.version != version.number && version.spec.revealed_secrets().next().is_some();
        self.setup.suits(&version.spec, version.image) && (!self.data.is_empty() || !may_be_outdated)
    }
}

impl SetAside {
    pub(crate) fn new(writer: Option<InstanceId>, is_conflict: bool, now: Timestamp) -> SetAside {
        SetAside { until: now + KEPT_FOR, writer, is_conflict }
    }
}

impl Outside {
    /// Whether it has only the files for the next instance.
    pub(crate) fn is_settled(&self) -> bool {
        let is_used = self.legacy.as_ref().is_some_and(|legacy| legacy.unused_since.is_none());
        is_used && self.writers.is_empty() && self.set_aside.is_empty()
    }

    /// Makes `content` the latest snapshot. `continues`: its instance had the present one.
    pub(crate) fn replace_latest(
        &mut self,
        history: &mut History,
        content: Content,
        legacy: Legacy,
        continues: bool,
        now: Timestamp,
    ) {
        let previous = history.latest().map(|latest| latest.number);
        history.push(Cause::Stop, content, now);
        self.omit_earlier_of(history, legacy.writer);
        let Some((number, former)) = previous.zip(self.legacy.replace(legacy.clone())) else { return };
        if continues || former.data.is_empty() && former.version == legacy.version {
            history.omit(number);
            return;
        }
        let is_conflict = !former.data.is_empty() && (former.setup == legacy.setup || former.is_late);
        self.set_aside(history, number, SetAside::new(former.writer, is_conflict, now));
    }

    /// Adds `content` without making it the latest snapshot, unless some snapshot has it.
    pub(crate) fn add_aside(
        &mut self,
        history: &mut History,
        content: Content,
        entry: SetAside,
        now: Timestamp,
    ) {
        if history.iter().all(|it| it.content.manifest != content.manifest) {
            let number = history.push(Cause::SetAside, content, now);
            self.omit_earlier_of(history, entry.writer);
            self.set_aside(history, number, entry);
        }
    }

    /// Removes what was set aside of an instance, whose later files continue that.
    fn omit_earlier_of(&mut self, history: &mut History, writer: Option<InstanceId>) {
        for (number, _) in self.set_aside.extract_if(.., |_, it| writer.is_some() && it.writer == writer) {
            history.omit(number);
        }
    }

    fn set_aside(&mut self, history: &mut History, number: u64, entry: SetAside) {
        history.set_aside(number);
        self.set_aside.insert(number, entry);
        if self.set_aside.len() > SET_ASIDE_MAX
            && let Some((oldest, _)) = self.set_aside.pop_first()
        {
            history.omit(oldest);
        }
    }
}
