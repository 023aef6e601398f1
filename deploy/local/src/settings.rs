//! What was chosen when the cluster was made. The file with it marks the folder as a cluster's.

use std::path::PathBuf;

use crate::config::Engine;

/// The most nodes on one machine. The last digit of a port is the number of its node.
pub const NODES_MAX: u64 = 9;
/// The highest port base that leaves room for the ports of all nodes.
pub const PORT_BASE_MAX: u16 = 64_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub nodes: u64,
    pub engine: Engine,
    /// Node N listens at this port + N for clients, and 1000 higher for other nodes.
    pub port_base: u16,
    /// The folder with the `muster-node` that was started last.
    pub bin_dir: PathBuf,
}

impl Settings {
    /// `None` for a file of another origin.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Some(Settings {
            nodes: value("nodes")?.parse().ok().filter(|nodes| (1..=NODES_MAX).contains(nodes))?,
            engine: value("engine")?.parse().ok()?,
            port_base: value("port_base")?.parse().ok().filter(|port| *port <= PORT_BASE_MAX)?,
            bin_dir: value("bin_dir")?.into(),
        })
    }
}

impl std::fmt::Display for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Settings { nodes, engine, port_base, bin_dir } = self;
        writeln!(f, "nodes={nodes}\nengine={engine}\nport_base={port_base}\nbin_dir={}", bin_dir.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_they_were_written() {
        let settings =
            Settings { nodes: 3, engine: Engine::Process, port_base: 8080, bin_dir: "/a b/bin".into() };
        let text = settings.to_string();
        assert_eq!(Settings::parse(&text), Some(settings));
        for (valid, invalid) in [("nodes=3", "nodes=0"), ("nodes=3", "nodes=70000"), ("8080", "65535")] {
            assert_eq!(Settings::parse(&text.replace(valid, invalid)), None, "{invalid}");
        }
        for foreign in ["", "nodes=3", "theme=dark\n", "nodes=x\nengine=process\nport_base=1\nbin_dir=/\n"] {
            assert_eq!(Settings::parse(foreign), None, "{foreign}");
        }
    }
}
