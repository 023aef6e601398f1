//! The configuration files of nodes.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use toml::{Table, Value};

/// The cluster's folder has these files, and the configuration names them.
pub const SECRET_FILE: &str = "peer.secret";
pub const ROOT_KEY_FILE: &str = "root.key";

/// What runs the instances of functions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// Child processes, which are not isolated.
    #[default]
    Process,
    Docker,
    Sandbox,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Engine::Process => "process",
            Engine::Docker => "docker",
            Engine::Sandbox => "sandbox",
        })
    }
}

impl FromStr for Engine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "process" => Ok(Engine::Process),
            "docker" => Ok(Engine::Docker),
            "sandbox" => Ok(Engine::Sandbox),
            _ => Err("expected `sandbox`, `docker` or `process`".to_owned()),
        }
    }
}

/// If a node listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub id: u64,
    /// For clients.
    pub http: String,
    /// For other nodes.
    pub peer: String,
    /// Where other nodes reach it: `peer`, or a proxy before it.
    pub peer_advertised: String,
}

/// What the configuration of every node says. `data_dir` is relative to the configuration's folder.
pub fn common(address: &Address, engine: Engine, data_dir: &str) -> Table {
    let mut config = Table::new();
    config.insert("data_dir".into(), data_dir.into());
    config.insert("http".into(), table([("listen", address.http.as_str())]));
    let peer = [("listen", address.peer.as_str()), ("advertise", address.peer_advertised.as_str())];
    config.insert("peer".into(), table(peer));
    config.insert("engine".into(), table([("kind", engine.to_string())]));
    if engine == Engine::Process || !nix::unistd::geteuid().is_root() {
        merge(&mut config, &trusted());
    }
    config
}

/// Lets a node take instances that it cannot isolate.
pub(crate) fn trusted() -> Table {
    Table::from_iter([("engine".to_owned(), table([("trusted", true)]))])
}

/// The configuration of one of the first members of a cluster. The first of `members` starts it.
pub fn founding(address: &Address, members: &[Address], engine: Engine, data_dir: &str) -> Table {
    let mut config = common(address, engine, data_dir);
    config.insert("node_id".into(), number(address.id));
    merge(&mut config, &Table::from_iter([("peer".to_owned(), table([("secret_file", SECRET_FILE)]))]));
    if members.first().is_some_and(|first| first.id == address.id) {
        let member = |member: &Address| {
            let mut entry = Table::new();
            entry.insert("id".into(), number(member.id));
            entry.insert("http".into(), member.http.as_str().into());
            entry.insert("peer".into(), member.peer_advertised.as_str().into());
            Value::Table(entry)
        };
        let mut bootstrap = Table::new();
        bootstrap.insert("members".into(), members.iter().map(member).collect::<Vec<_>>().into());
        bootstrap.insert("root_key_file".into(), ROOT_KEY_FILE.into());
        config.insert("bootstrap".into(), bootstrap.into());
    }
    config
}

/// Browsers connect to their own machine for every name below `localhost`.
pub(crate) fn local_apps() -> Table {
    Table::from_iter([("http".to_owned(), table([("apps_domain", "localhost")]))])
}

/// Puts the values of `from` into `into`, table by table.
pub fn merge(into: &mut Table, from: &Table) {
    for (name, value) in from {
        match (into.get_mut(name), value) {
            (Some(Value::Table(into)), Value::Table(from)) => merge(into, from),
            _ => drop(into.insert(name.clone(), value.clone())),
        }
    }
}

/// Reads values for [`merge`] from a file.
pub(crate) fn read(path: &Path) -> Result<Table, String> {
    let text = muster_files::text::read(path).map_err(|error| error.to_string())?;
    text.parse().map_err(|error: toml::de::Error| error.to_string())
}

fn number(id: u64) -> Value {
    Value::Integer(i64::try_from(id).expect("a node's id fits an i64"))
}

fn table<const N: usize>(entries: [(&str, impl Into<Value>); N]) -> Value {
    Value::Table(entries.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_member_starts_the_cluster() {
        let address = |id: u64| {
            let at = |port: u64| format!("127.0.0.1:{}", port + id);
            Address { id, http: at(8080), peer: at(9080), peer_advertised: at(10_080) }
        };
        let members = [address(1), address(2)];
        for (member, starts) in [(0, true), (1, false)] {
            let mut config = founding(&members[member], &members, Engine::Docker, "data");
            merge(&mut config, &"[peer]\ncertificate_days = 3\n[raft]\nheartbeat_ms = 70".parse().unwrap());
            let config: Table = toml::to_string(&config).unwrap().parse().unwrap();
            assert_eq!(config.get("bootstrap").is_some(), starts);
            assert_eq!(config["peer"]["listen"].as_str(), Some(members[member].peer.as_str()));
            assert_eq!(config["peer"]["secret_file"].as_str(), Some(SECRET_FILE));
            assert_eq!(config["peer"]["certificate_days"].as_integer(), Some(3));
            assert_eq!(config["raft"]["heartbeat_ms"].as_integer(), Some(70));
            assert_eq!(config["engine"]["kind"].as_str(), Some("docker"));
        }
    }
}
