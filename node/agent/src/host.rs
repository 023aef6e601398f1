//! This host's memory and processors.

use std::collections::BTreeMap;

use anyhow::Context;
use muster_core::nodes::{Profile, Resources};
use muster_core::state::COST_LABEL;

use crate::config::Capacity;
use crate::engines::Engines;

/// What the configuration says about this host.
#[derive(Debug)]
pub struct Description {
    /// `host:port` at which clients reach the node.
    pub http: String,
    /// `host:port` at which other nodes reach it.
    pub peer: String,
    pub capacity: Capacity,
    pub labels: BTreeMap<String, String>,
    pub cost_per_hour: Option<String>,
}

/// What the node registers about itself.
pub fn profile(config: Description, engines: &Engines) -> anyhow::Result<Profile> {
    let capacity = Resources {
        memory_mb: match config.capacity.memory_mb {
            Some(memory_mb) => memory_mb,
            None => total_memory_mb().context("cannot read the host's memory: set `capacity.memory_mb`")?,
        },
        cpu_millis: match config.capacity.cpu_millis {
            Some(cpu_millis) => cpu_millis,
            None => cpu_millis().context("cannot count the host's cores: set `capacity.cpu_millis`")?,
        },
    };
    let mut labels = config.labels;
    labels.extend(config.cost_per_hour.map(|cost| (COST_LABEL.to_owned(), cost)));
    let limitations: Vec<String> = engines.values().flat_map(|engine| engine.limitations()).collect();
    for limitation in &limitations {
        tracing::warn!("{limitation}");
    }
    labels.extend(
        (!limitations.is_empty()).then(|| (muster_api::LIMITATIONS_LABEL.to_owned(), limitations.join("; "))),
    );
    let cpu_overcommit = config.capacity.cpu_overcommit;
    Ok(Profile {
        http: config.http,
        peer: config.peer,
        capacity,
        cpu_overcommit,
        engines: engines.keys().copied().collect(),
        labels,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

fn cpu_millis() -> std::io::Result<u64> {
    Ok(std::thread::available_parallelism()?.get() as u64 * 1000)
}

fn total_memory_mb() -> anyhow::Result<u64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    parse_memory_mb(&text).context("/proc/meminfo has no MemTotal")
}

fn parse_memory_mb(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes / 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_meminfo() {
        let text = "MemTotal:       24632468 kB\nMemFree:        1 kB\n";
        assert_eq!(parse_memory_mb(text), Some(24_055));
        assert_eq!(parse_memory_mb("MemFree: 1 kB"), None);
    }
}
