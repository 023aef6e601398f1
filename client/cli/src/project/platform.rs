//! What differs when a package is made on macOS or Windows. Nodes run Linux, so the tools build for Linux on this
//! machine's CPU architecture.

use std::env::consts::ARCH;
use std::io::{self, Read, Seek};

pub(super) const IS_LINUX: bool = cfg!(target_os = "linux");
/// On Windows, `python3` only opens the app store.
pub(super) const PYTHON: &str = if cfg!(windows) { "python" } else { "python3" };
pub(super) const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };

/// Makes pip choose wheels for Linux. It cannot build source distributions for another system.
pub(super) fn pip_options() -> Vec<String> {
    match IS_LINUX {
        true => Vec::new(),
        false => vec![
            format!("--platform=manylinux_2_28_{ARCH}"),
            format!("--platform=manylinux2014_{ARCH}"),
            "--only-binary=:all:".to_owned(),
        ],
    }
}

/// The target and the flags for a static Rust binary. Rust brings its own linker and C library for the musl target.
pub(super) fn rust_target(host: &str) -> (String, &'static str) {
    match IS_LINUX {
        true => (host.to_owned(), "-C target-feature=+crt-static"),
        false => (format!("{ARCH}-unknown-linux-musl"), "-C target-feature=+crt-static -C linker=rust-lld"),
    }
}

/// The Unix permissions of a file that was just opened.
#[cfg(unix)]
pub(super) fn mode(file: &mut std::fs::File) -> io::Result<u32> {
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
