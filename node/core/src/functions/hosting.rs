//! The part of a spec that says what instances need of their host, and what they may reach from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{EgressRule, EngineKind, InvalidSpec, check, within};
use crate::layout::Since;
use crate::nodes::LABELS_MAX;
use crate::services;
use crate::volumes::{SHARED_LABEL, VolumeSpec};

/// Services of one function.
pub const USED_SERVICES_MAX: usize = 32;
/// Entries of `egress`.
pub const EGRESS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosting {
    /// The names of the [`services`] that instances may reach.
    pub services: BTreeSet<String>,
    /// The texts of [`EgressRule`]s. `None`: every other host may be reached.
    pub egress: Option<Vec<String>>,
    /// Labels that a node must have.
    pub placement: BTreeMap<String, String>,
    /// Scratch space on disk. `None`: scratch files are in memory.
    pub disk_mb: Option<u32>,
    /// `None`: the node's default.
    pub body_max_bytes: Option<u64>,
    /// Whether a new version is ready without the startup probe.
    pub skips_probe: bool,
    #[serde(with = "Since::<15>")]
    pub volumes: Vec<VolumeSpec>,
    /// Whether what instances write outside of volumes ends with them.
    #[serde(with = "Since::<20>")]
    pub has_disposable_files: bool,
}

impl Hosting {
    pub(super) fn validate(&self) -> Result<(), InvalidSpec> {
        within("services", self.services.len() as u64, 0, USED_SERVICES_MAX as u64)?;
        self.services.iter().try_for_each(|name| services::check_name("services", name))?;
        within("egress", self.egress.as_ref().map_or(0, Vec::len) as u64, 0, EGRESS_MAX as u64)?;
        for text in self.egress.iter().flatten() {
            let problem = format!(
                "`{text:.100}` must be a host name, an IPv4 address or an IPv4 network, with or without a port, such as \
                 `api.example.com:443` or `10.1.0.0/16`"
            );
            check(text.parse::<EgressRule>().is_ok(), "egress", &problem)?;
        }
        within("placement", self.placement.len() as u64, 0, LABELS_MAX as u64)?;
        within("disk_mb", self.disk_mb.unwrap_or(1).into(), 1, 1 << 20)?;
        within("body_max_bytes", self.body_max_bytes.unwrap_or(1), 1, 1 << 40)
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let labels = self.placement.iter().flat_map(|(name, value)| [name, value]);
        let paths = self.volumes.iter().map(|volume| &volume.path);
        self.services.iter().chain(self.egress.iter().flatten()).chain(labels).chain(paths)
    }

    pub fn egress_rules(&self) -> Option<Vec<EgressRule>> {
        Some(self.egress.as_ref()?.iter().filter_map(|text| text.parse().ok()).collect())
    }

    /// Processes reach every address and have the host's disk and paths. Only a sandbox restricts and extends all three.
    pub fn is_offered_by(&self, engine: EngineKind) -> bool {
        match engine {
            EngineKind::Sandbox => true,
            EngineKind::Process => self.egress.is_none() && !self.volumes.iter().any(VolumeSpec::is_absolute),
            EngineKind::Docker => self.egress.is_none() && self.services.is_empty() && self.disk_mb.is_none(),
        }
    }

    pub fn is_placed_at(&self, labels: &BTreeMap<String, String>) -> bool {
        self.placement.iter().all(|(name, value)| labels.get(name) == Some(value))
            && (labels.contains_key(SHARED_LABEL) || !self.volumes.iter().any(|volume| volume.shared))
    }
}
