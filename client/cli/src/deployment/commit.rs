//! The Git commit that a version records.

use std::path::Path;

use tokio::process::Command;

/// `None` if Git is missing, or tracks no file of the directory.
pub(crate) async fn of(dir: &Path) -> Option<String> {
    git(dir, "ls-tree HEAD .").await.filter(|files| !files.is_empty())?;
    let commit = git(dir, "rev-parse --verify HEAD").await?;
    let changes = git(dir, "--no-optional-locks status --porcelain --untracked-files=no .").await?;
    Some(if changes.is_empty() { commit } else { format!("{commit}-dirty") })
}

async fn git(dir: &Path, words: &str) -> Option<String> {
    let output =
        Command::new("git").args(words.split(' ')).current_dir(dir).kill_on_drop(true).output().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// As Git abbreviates it.
pub(crate) fn short(commit: &str) -> String {
    format!("{commit:.7}{}", if commit.ends_with("-dirty") { "-dirty" } else { "" })
}
