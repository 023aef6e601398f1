//! Runs the host's system tools, and works in other network namespaces.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::unistd::{AccessFlags, access};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::time::timeout;

const RUN_DEADLINE: Duration = Duration::from_secs(20);

/// The node's PATH and the folders of system tools, which the PATH of a user may lack.
fn search_path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

fn find(program: &str) -> Option<PathBuf> {
    std::env::split_paths(&search_path())
        .map(|folder| folder.join(program))
        .find(|file| file.is_file() && access(file, AccessFlags::X_OK).is_ok())
}

/// Returns the program's output, or why it has failed.
pub async fn run(program: &str, arguments: &[&str], input: &str) -> Result<String, String> {
    // With a bare name and a changed PATH, the standard library forks, which copies the page tables of the whole node.
    let spawned = Command::new(find(program).ok_or_else(|| format!("{program} is not installed"))?)
        .arg0(program)
        .args(arguments)
        .env("PATH", search_path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = spawned.map_err(|error| format!("{program}: {error}"))?;
    let running = async {
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    let ran = timeout(RUN_DEADLINE, running).await.map_err(|_| format!("{program} took too long"))?;
    let ran = ran.map_err(|error| format!("{program}: {error}"))?;
    if ran.status.success() {
        return Ok(String::from_utf8_lossy(&ran.stdout).into_owned());
    }
    match String::from_utf8_lossy(&ran.stderr).trim() {
        "" => Err(format!("{program} ended with {}", ran.status)),
        reason => Err(format!("{program}: {reason}")),
    }
}

/// For work that changes its thread for good, such as entering a namespace.
pub async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || _ = done.send(work()))?;
    result.await.map_err(io::Error::other)?
}

/// Sockets and processes that `work` creates stay in the namespace.
pub(crate) async fn in_network<T: Send + 'static>(
    namespace: &File,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let namespace = namespace.try_clone()?;
    on_own_thread(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        work()
    })
    .await
}

/// Runs a future on this thread, which must have no runtime. Threads that it starts inherit this one's namespaces.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_has_a_reason() {
        assert_eq!(run("sh", &["-c", "cat"], "fine").await.unwrap(), "fine");
        assert_eq!(run("sh", &["-c", "echo no >&2; false"], "").await.unwrap_err(), "sh: no");
        assert_eq!(
            run("sh", &["-c", "kill -9 $$"], "").await.unwrap_err(),
            "sh ended with signal: 9 (SIGKILL)"
        );
    }
}
