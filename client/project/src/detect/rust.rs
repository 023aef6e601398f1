//! A Cargo package.

use super::settings::Detected;
use super::tree::Tree;
use super::{Found, servers};
use crate::tools;

pub(super) fn detect(tree: &Tree) -> Found {
    let manifest = tools::read_toml(&tree.dir.join("Cargo.toml"))?;
    let first_binary = || manifest.get("bin")?.get(0)?.get("name");
    let name = manifest.get("package").and_then(|package| {
        package.get("default-run").or_else(first_binary).or(package.get("name"))?.as_str()
    });
    Ok(name.map(|name| {
        let mut found = Detected::new("a Rust package", &format!("bin/{name}"), 128, 64);
        servers::fixed_port(tree, r"^src/.*\.rs$", &mut found);
        found
    }))
}
