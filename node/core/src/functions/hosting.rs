//! The part of a spec that says what instances need of their host, and what they may reach from it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{EngineKind, InvalidSpec, check, within};
use crate::layout::Since;
use crate::nodes::LABELS_MAX;
use crate::services::{self, is_host_name, parse_port};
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

/// An entry of `egress`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressRule {
    pub to: EgressTarget,
    /// `None`: all ports.
    pub port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EgressTarget {
    /// In lower case.
    Name(String),
    /// With the length of its prefix.
    Network(Ipv4Addr, u8),
}

impl FromStr for EgressRule {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (to, port) = match text.split_once(':') {
            Some((to, port)) => (to, Some(parse_port(port).ok_or(())?)),
            None => (text, None),
        };
        if is_host_name(to) {
            return Ok(EgressRule { to: EgressTarget::Name(to.to_ascii_lowercase()), port });
        }
        let (address, length) = to.split_once('/').unwrap_or((to, "32"));
        let length = length.parse().ok().filter(|length| *length <= 32).ok_or(())?;
        Ok(EgressRule { to: EgressTarget::Network(address.parse().map_err(drop)?, length), port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn egress_rules_name_hosts_and_networks() {
        let network = |address: [u8; 4], length| EgressTarget::Network(address.into(), length);
        for (text, to, port) in [
            ("API.example.com:443", EgressTarget::Name("api.example.com".into()), Some(443)),
            ("mail", EgressTarget::Name("mail".into()), None),
            ("10.1.0.0/16", network([10, 1, 0, 0], 16), None),
            ("0.0.0.0/0:443", network([0; 4], 0), Some(443)),
            ("10.0.0.7:5432", network([10, 0, 0, 7], 32), Some(5432)),
        ] {
            assert_eq!(text.parse(), Ok(EgressRule { to, port }));
        }
        for text in
            ["", "*.example.com", "https://a.example", "10.0.0.0/33", "10.0.0", "a:0", "::1", "a\n-j ACCEPT"]
        {
            assert_eq!(text.parse::<EgressRule>(), Err(()), "{text}");
        }
    }
}
