//! The image of the pause containers, which hold a network namespace each. Its only program sleeps until it is killed.
//! The program is a few instructions long, so the image is built in memory and no registry is needed.

use bollard::Docker;
use bollard::query_parameters::CreateImageOptionsBuilder;
use bytes::Bytes;
use futures_util::TryStreamExt;

use super::api::{READ_DEADLINE, docker_status, within};
use crate::error::EngineError;

/// The tag is raised with every change of the image.
pub(super) const IMAGE: &str = "muster-pause:1";
const REPOSITORY: &str = "muster-pause";
const TAG: &str = "1";
pub(super) const PROGRAM: &str = "/pause";

/// Where the program is loaded: the usual address for static programs.
const BASE: u64 = 0x40_0000;
/// The largest page size of Linux on these machines.
const PAGE_BYTES: u64 = 0x1_0000;
const FILE_HEADER_BYTES: u16 = 64;
const SEGMENT_HEADER_BYTES: u16 = 56;

/// The program for one kind of processor.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    /// The processor's number in ELF headers.
    machine: u16,
    code: &'static [u8],
}

/// Calls `pause` in a loop.
const X86_64: Program = Program {
    machine: 62,
    code: &[
        0xb8, 0x22, 0x00, 0x00, 0x00, // mov eax, 34 (pause)
        0x0f, 0x05, // syscall
        0xeb, 0xf7, // jmp to the start
    ],
};

/// Calls `ppoll` without files and without a timeout in a loop: this processor has no `pause`.
const AARCH64: Program = Program {
    machine: 183,
    code: &[
        0x00, 0x00, 0x80, 0xd2, // mov x0, 0 (files)
        0x01, 0x00, 0x80, 0xd2, // mov x1, 0 (number of files)
        0x02, 0x00, 0x80, 0xd2, // mov x2, 0 (timeout)
        0x03, 0x00, 0x80, 0xd2, // mov x3, 0 (signal mask)
        0x28, 0x09, 0x80, 0xd2, // mov x8, 73 (ppoll)
        0x01, 0x00, 0x00, 0xd4, // svc 0
        0xfa, 0xff, 0xff, 0x17, // b to the start
    ],
};

/// The program for a Docker Engine with this architecture, if there is one. Docker uses Go's names.
pub(super) fn program_for(architecture: &str) -> Option<Program> {
    match architecture {
        "amd64" => Some(X86_64),
        "arm64" => Some(AARCH64),
        _ => None,
    }
}

/// Imports the image into Docker unless Docker has it.
pub(super) async fn ensure(docker: &Docker, program: Program) -> Result<(), EngineError> {
    match super::api::inspect_image(docker, IMAGE).await {
        Err(error) if docker_status(&error) == Some(404) => {}
        found => return found.map(drop),
    }
    let archive = file_system(program)
        .map_err(|error| EngineError::Refused { operation: "build the pause image", source: error.into() })?;
    let options = CreateImageOptionsBuilder::new().from_src("-").repo(REPOSITORY).tag(TAG).build();
    let body = bollard::body_full(Bytes::from(archive));
    let imported = docker.create_image(Some(options), Some(body), None).try_collect::<Vec<_>>();
    within("import the pause image", READ_DEADLINE, imported).await.map(drop)
}

/// The image's file system, as a tar.
fn file_system(program: Program) -> std::io::Result<Vec<u8>> {
    let program = elf(program);
    let mut tar = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(program.len() as u64);
    header.set_mode(0o755);
    tar.append_data(&mut header, PROGRAM.trim_start_matches('/'), program.as_slice())?;
    tar.into_inner()
}

/// A static ELF program for Linux. Its only segment contains the headers and the code.
fn elf(Program { machine, code }: Program) -> Vec<u8> {
    let headers = u64::from(FILE_HEADER_BYTES + SEGMENT_HEADER_BYTES);
    let size = headers + code.len() as u64;
    let mut file = Vec::new();
    file.extend([0x7f, b'E', b'L', b'F', 2, 1, 1, 0]); // 64 bits, little-endian, version 1, System V
    file.extend([0; 8]);
    for half in [2, machine] {
        file.extend(half.to_le_bytes()); // executable
    }
    file.extend(1u32.to_le_bytes());
    for word in [BASE + headers, u64::from(FILE_HEADER_BYTES), 0] {
        file.extend(word.to_le_bytes()); // entry point, segment headers, no sections
    }
    file.extend(0u32.to_le_bytes());
    for half in [FILE_HEADER_BYTES, SEGMENT_HEADER_BYTES, 1, 0, 0, 0] {
        file.extend(half.to_le_bytes());
    }
    file.extend(1u32.to_le_bytes()); // to be loaded
    file.extend(5u32.to_le_bytes()); // readable and executable
    for word in [0, BASE, BASE, size, size, PAGE_BYTES] {
        file.extend(word.to_le_bytes());
    }
    file.extend(code);
    file
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn the_program_for_amd64_sleeps_until_it_is_killed() {
        check("amd64", None, "34 ");
    }

    #[test]
    #[ignore = "left to .ci/full: runs qemu-aarch64-static"]
    fn the_program_for_arm64_sleeps_until_it_is_killed() {
        check("arm64", Some("qemu-aarch64-static"), "271 ");
    }

    /// `system_call` is its number on this machine: `pause`, or `ppoll` made by the emulator.
    #[expect(clippy::unwrap_used, reason = "test code may panic")]
    fn check(architecture: &str, emulator: Option<&str>, system_call: &str) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(architecture);
        std::fs::write(&path, elf(program_for(architecture).unwrap())).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = emulator.map_or_else(|| Command::new(&path), Command::new);
        if emulator.is_some() {
            command.arg(&path);
        }
        let mut child = command.stdin(Stdio::null()).spawn().unwrap();
        let state = || std::fs::read_to_string(format!("/proc/{}/syscall", child.id())).unwrap_or_default();
        let deadline = Instant::now() + Duration::from_secs(20);
        while !state().starts_with(system_call) && Instant::now() < deadline {
            std::thread::yield_now();
        }
        assert!(state().starts_with(system_call), "{architecture}: {}", state());
        assert!(child.try_wait().unwrap().is_none(), "{architecture}: it has ended");
        child.kill().unwrap();
        assert!(!child.wait().unwrap().success());
    }
}
