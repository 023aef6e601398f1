//! What differs between this machine and the nodes, which run Linux.

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::fs;
use std::io::{self, Read, Seek};
use std::path::Path;

use muster_api::Platform;

const IS_LINUX: bool = cfg!(target_os = "linux");
/// The minor version of glibc 2 that is assumed if the nodes name none.
const GLIBC_DEFAULT: u32 = 28;

/// The platform for which a package is built.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) architecture: String,
    /// The versions of programs such as `python3` and `node`, as far as they are known.
    pub(super) interpreters: BTreeMap<String, String>,
    /// Whether the package runs here, and not on nodes.
    pub(super) is_this_machine: bool,
    /// The minor version of glibc 2.
    pub(super) glibc: Option<u32>,
}

impl Target {
    pub(super) fn new(nodes: Option<Platform>) -> Self {
        let is_this_machine = nodes.is_none();
        let Platform { architecture, python, glibc, interpreters, .. } = nodes.unwrap_or_default();
        let python = python.map(|version| ("python3".to_owned(), version));
        Target {
            architecture: if architecture.is_empty() { ARCH.to_owned() } else { architecture },
            interpreters: python.into_iter().chain(interpreters).collect(),
            is_this_machine,
            glibc: glibc.as_deref().and_then(glibc_minor),
        }
    }

    /// Whether this machine has the same system and architecture.
    pub(super) fn is_native(&self) -> bool {
        IS_LINUX && self.architecture == ARCH
    }

    pub(super) fn glibc_or_default(&self) -> u32 {
        self.glibc.unwrap_or(GLIBC_DEFAULT)
    }

    /// The architecture in the words of a tool that has its own names for x86_64 and aarch64.
    pub(super) fn architecture_as<'a>(&'a self, [x86_64, aarch64]: [&'a str; 2]) -> &'a str {
        match self.architecture.as_str() {
            "x86_64" => x86_64,
            "aarch64" => aarch64,
            other => other,
        }
    }
}

pub(super) fn glibc_minor(version: &str) -> Option<u32> {
    version.strip_prefix("2.")?.parse().ok()
}

/// The name of a package manager of Node, which is a script on Windows.
pub(super) fn node_tool(name: &str) -> String {
    if cfg!(windows) { format!("{name}.cmd") } else { name.to_owned() }
}

pub(super) fn is_installed(program: &str) -> bool {
    let names = [program.to_owned(), format!("{program}{}", std::env::consts::EXE_SUFFIX)];
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| names.iter().any(|name| dir.join(name).is_file()))
}

/// Copies a file, and creates its parents. A link stays a link where the system allows that.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to.parent().unwrap_or(to))?;
    #[cfg(unix)]
    if from.is_symlink() {
        return std::os::unix::fs::symlink(fs::read_link(from)?, to);
    }
    fs::copy(from, to).map(drop)
}

#[cfg(unix)]
pub(super) use std::os::unix::fs::symlink as link;

#[cfg(not(unix))]
pub(super) fn link(_target: &Path, _path: &Path) -> io::Result<()> {
    Err(io::Error::other("this project needs symbolic links: deploy it from Linux, macOS or WSL"))
}

/// Writes a script that can be executed.
pub(super) fn write_script(path: &Path, text: &[u8]) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    fs::write(path, text)?;
    #[cfg(unix)]
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    Ok(())
}

/// The Unix permissions of a file that was just opened.
#[cfg(unix)]
pub(super) fn mode(file: &mut fs::File) -> io::Result<u32> {
    Ok(std::os::unix::fs::PermissionsExt::mode(&file.metadata()?.permissions()))
}

#[cfg(not(unix))]
pub(super) use mode_by_content as mode;

/// Windows has no executable bit, so scripts and Linux binaries get it.
#[cfg_attr(all(unix, not(test)), expect(dead_code, reason = "Unix has real permissions"))]
pub(super) fn mode_by_content(file: &mut (impl Read + Seek)) -> io::Result<u32> {
    let mut start = Vec::new();
    file.take(4).read_to_end(&mut start)?;
    file.rewind()?;
    Ok(if start.starts_with(b"#!") || start == b"\x7fELF" { 0o755 } else { 0o644 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_and_linux_binaries_are_executable() {
        for (content, mode) in [
            (&b"#!/bin/sh\n"[..], 0o755),
            (b"\x7fELF\x02\x01", 0o755),
            (b"MZ\x90\x00", 0o644),
            (b"# a comment", 0o644),
            (b"", 0o644),
        ] {
            let mut file = io::Cursor::new(content);
            assert_eq!(mode_by_content(&mut file).unwrap(), mode, "{content:?}");
            assert_eq!(file.position(), 0, "the whole file is packed");
        }
    }
}
