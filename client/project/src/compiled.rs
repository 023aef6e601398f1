//! Compiles programs in Rust and Go into the package's folder `bin`.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::Deserialize;
use tokio::process::Command;

use super::platform::Target;
use super::tools::{Built, cannot_run, cannot_write, check, prepare, with_progress};
use crate::failure::Failure;

pub(super) async fn build(dir: &Path, target: &Target, built: &mut Built) -> Result<(), Failure> {
    if dir.join("Cargo.toml").is_file() {
        let to = cargo(dir, &built.lock(dir).await?, target).await?;
        built.folders.insert("bin", to);
    }
    let programs = super::detect::go::targets(dir)?;
    if !programs.is_empty() {
        // Beside the output of cargo, if there is any.
        let own = built.lock(dir).await?.join("go");
        let to = built.folders.entry("bin").or_insert(own);
        prepare(to).map_err(|why| cannot_write(to, &why))?;
        let mut go = Command::new("go");
        go.args(["build", "-trimpath", "-o"]).arg(&to).args(programs).current_dir(dir);
        go.envs([
            ("CGO_ENABLED", "0"),
            ("GOOS", "linux"),
            ("GOARCH", target.architecture_as(["amd64", "arm64"])),
        ]);
        check(go, "the Go program").await?;
    }
    Ok(())
}

/// Compiles a Rust program, statically, so that it runs on every node. Returns the folder that has it.
async fn cargo(dir: &Path, build: &Path, target: &Target) -> Result<PathBuf, Failure> {
    #[derive(Deserialize)]
    struct Message {
        executable: Option<PathBuf>,
    }
    let to = build.join("rust");
    prepare(&to).map_err(|why| cannot_write(&to, &why))?;
    let version = Command::new("rustc").arg("-vV").output().await.map_err(|why| cannot_run("rustc", &why))?;
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap_or_default();
    // Rust brings its own linker and C library for the musl target.
    let (target, flags) = if target.is_native() {
        (host.to_owned(), "-C target-feature=+crt-static")
    } else {
        (
            format!("{}-unknown-linux-musl", target.architecture),
            "-C target-feature=+crt-static -C linker=rust-lld",
        )
    };
    let mut cargo = Command::new("cargo");
    cargo.args([
        "build",
        "--release",
        "--quiet",
        "--message-format=json-render-diagnostics",
        "--target",
        &target,
    ]);
    cargo.envs(super::rustflags::with(flags, dir, &target, |name| std::env::var(name).ok())).current_dir(dir);
    let output = with_progress("cargo", cargo.stdin(Stdio::null()).stderr(Stdio::inherit()).output()).await;
    let output = output.map_err(|why| cannot_run("cargo", &why))?;
    if !output.status.success() {
        return Err(Failure::failed("cargo could not compile the function"));
    }
    let messages = output.stdout.split(|byte| *byte == b'\n');
    for program in messages.filter_map(|line| serde_json::from_slice::<Message>(line).ok()?.executable) {
        let copy = to.join(program.file_name().unwrap_or_default());
        std::fs::copy(&program, &copy).map_err(|why| cannot_write(&copy, &why))?;
    }
    Ok(to)
}
