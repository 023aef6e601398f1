//! The app with the volume. It is this program, started as `muster-chaos volume-app`.
//!
//! `POST /NUMBER` stores the body in a file, and responds once that is durable. `GET /` returns all files as a tar. While the app
//! runs, it keeps appending its name to a file outside of the cluster's disks, which shows whether two run at the same time.
//! Each tenant has such a file of its own, with its id as the extension.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use http::Method;
use muster_api::FunctionSpec;
use muster_runtime::{BODY_LIMIT_BYTES, Failure, Request, Server, read_body};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::files::UNFINISHED;
use crate::functions;

/// The volume, in the working directory.
const PATH: &str = "data";
const SIZE_MB: u32 = 64;
/// The file with the signs of life, in the cluster's directory, and the variable with its path.
pub(super) const WRITERS_FILE: &str = "volume-writers";
const WRITERS_VARIABLE: &str = "CHAOS_WRITERS";
/// Far shorter than the start of an instance.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_millis(20);
const GRACE: Duration = Duration::from_millis(500);

/// Serves as the app until SIGTERM.
///
/// # Errors
/// If it cannot record that it runs, or cannot listen.
pub async fn serve() -> Result<()> {
    let path = std::env::var_os(WRITERS_VARIABLE).context("not started by a chaos run")?;
    let path = PathBuf::from(path).with_extension(std::env::var("MUSTER_TENANT").unwrap_or_default());
    let mut writers =
        File::options().create(true).append(true).open(path).context("cannot note the writer")?;
    let line = format!("{} (process {})\n", std::env::var("MUSTER_INSTANCE")?, std::process::id());
    writers.write_all(line.as_bytes())?;
    thread::spawn(move || {
        while writers.write_all(line.as_bytes()).is_ok() {
            thread::sleep(SIGN_OF_LIFE_EVERY);
        }
    });
    Server::from_env()?.grace(GRACE).serve(handle).await?;
    Ok(())
}

/// The spec of the app without tenants.
pub(super) fn spec(dir: &Path, timeout_ms: u64) -> Result<FunctionSpec> {
    let mut base = base_spec(dir, &dir.join(WRITERS_FILE), timeout_ms)?;
    base.scaling.min = 1;
    base.scaling.max = 1;
    let mut spec = base;
    let mut volume = volume_spec();
    volume["durability"] = json!("snapshot");
    spec.set_setting("volumes", json!([volume]))?;
    Ok(spec)
}

/// Copies this program into the cluster's `dir`, because a build may replace its file during the run.
pub(in crate::chaos) fn base_spec(dir: &Path, writers: &Path, timeout_ms: u64) -> Result<FunctionSpec> {
    let program = dir.join("volume-app");
    if !program.exists() {
        fs::copy("/proc/self/exe", &program).context("cannot copy this program")?;
    }
    let mut base = functions::command(program);
    base.command.get_or_insert_default().push("volume-app".into());
    base.env.insert(WRITERS_VARIABLE.into(), writers.to_str().context("the directory is not UTF-8")?.into());
    base.concurrency = 8;
    base.timeout_ms = timeout_ms;
    Ok(base)
}

pub(in crate::chaos) fn volume_spec() -> Value {
    json!({ "name": "data", "path": PATH, "size_mb": SIZE_MB })
}

/// See [`VolumeHistory::writers`](super::history::VolumeHistory::writers).
pub(in crate::chaos) fn writers(file: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(file).context("cannot read the volume's writers")?;
    let mut lines: Vec<&str> = text.lines().collect();
    lines.dedup();
    Ok(lines.into_iter().map(str::to_owned).collect())
}

async fn handle(request: Request) -> Result<Vec<u8>, Failure> {
    let volume = Path::new(PATH);
    if request.method() == Method::GET {
        return Ok(spawn_blocking(move || tar_of(volume)).await??);
    }
    let number: u64 = request.uri().path().trim_start_matches('/').parse()?;
    let content = read_body(request.into_body(), BODY_LIMIT_BYTES).await?;
    spawn_blocking(move || store(volume, number, &content)).await??;
    Ok(Vec::new())
}

/// Stores a file durably.
///
/// # Errors
/// If it cannot be written.
pub fn store(volume: &Path, number: u64, content: &[u8]) -> io::Result<()> {
    let path = volume.join(number.to_string());
    let unfinished = path.with_extension(UNFINISHED);
    let mut file = File::create(&unfinished)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    File::open(volume)?.sync_all()
}

/// # Errors
/// If a file cannot be read, or was renamed meanwhile.
pub fn tar_of(volume: &Path) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    archive.sparse(false);
    for entry in fs::read_dir(volume)? {
        let entry = entry?;
        archive.append_path_with_name(entry.path(), entry.file_name())?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use super::super::files::{Files, content};
    use super::*;

    #[test]
    fn the_app_returns_what_it_has_stored() {
        let volume = tempfile::tempdir().unwrap();
        for number in [3, 12] {
            store(volume.path(), number, &content(number)).unwrap();
        }
        let files = Files::of_tar(&tar_of(volume.path()).unwrap());
        assert_eq!(files, Files { intact: [3, 12].into(), damage: Vec::new() });
    }
}
