//! The configuration of a cluster of one node.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use tokio::net::TcpSocket;

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// Keeps a port from other tests until the program ends. The socket does not listen, so a node can bind the same port.
fn reserve_port() -> SocketAddr {
    let socket = Box::leak(Box::new(TcpSocket::new_v4().unwrap()));
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    socket.local_addr().unwrap()
}

/// Runs on every host, and changes nothing outside of the node's folder.
const PROCESS_ENGINE: &str = "engine = { kind = \"process\", trusted = true }";

/// Writes a configuration to a folder. Returns the file, and the addresses of the public and the peer listener. `peer`
/// and `http` are additional settings of these tables. The node writes its root key to `root.key` in the same folder.
pub(crate) fn configure(dir: &Path, peer: &str, http: &str) -> (PathBuf, SocketAddr, SocketAddr) {
    fs::write(dir.join("peer.secret"), SECRET).unwrap();
    let public = reserve_port();
    let peer_address = reserve_port();
    let engine = if http.contains("[engine]") { "" } else { PROCESS_ENGINE };
    // Relative paths are relative to the folder of the file.
    let text = format!(
        r#"{engine}
        node_id = 1
        data_dir = "data"
        [peer]
        listen = "{peer_address}"
        secret_file = "peer.secret"
        {peer}
        [http]
        listen = "{public}"
        {http}
        [bootstrap]
        root_key_file = "root.key"
        members = [{{ id = 1, http = "{public}", peer = "{peer_address}" }}]
        "#
    );
    let file = dir.join("node.toml");
    fs::write(&file, text).unwrap();
    (file, public, peer_address)
}
