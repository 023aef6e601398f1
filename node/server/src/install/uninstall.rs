//! `muster-node uninstall` and `remove-sandboxes`: undo what `install` and the node have changed on a host.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use muster_engine::SandboxEngine;
use nix::unistd::geteuid;

use super::tree::Tree;
use super::{CONFIG, STATE, default_data_dir, present_data_dir, units};

#[derive(clap::Args, Debug)]
pub(crate) struct Uninstall {
    /// Only remove the files that `install --root` wrote below this directory
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

impl Uninstall {
    /// Returns what is left.
    pub(crate) async fn run(self) -> anyhow::Result<String> {
        let tree = Tree(self.root);
        ensure!(!tree.is_this_host() || geteuid().is_root(), "only root can uninstall a node: use sudo");
        let data_dir = present_data_dir(&tree).unwrap_or_else(default_data_dir);
        let has_systemd = tree.is_this_host() && Path::new("/run/systemd/system").exists();
        if has_systemd {
            for unit in ["muster-backup.timer", "muster.service"] {
                // It fails if there is no such unit. A node that still runs is noticed below.
                let _may_not_exist = systemctl(&["disable", "--now", unit]);
            }
        }
        if tree.is_this_host() {
            remove_sandboxes(&data_dir).await?;
            muster_engine::restore_host().await;
        }
        units::remove(&tree)?;
        if has_systemd {
            systemctl(&["daemon-reload"])?;
        }
        let mut report = format!(
            "The node is uninstalled. Its configuration, keys and data stay in {}, {} and {}.\n\
             `muster-node install --keep-config` installs it again.",
            tree.path(CONFIG).display(),
            tree.path(STATE).display(),
            tree.path(&data_dir).display(),
        );
        if tree.path(units::COPIES).join("muster-node").exists() {
            report += &format!("\nThe binaries stay in {}.", tree.path(units::COPIES).display());
        }
        if tree.path(&data_dir).join("logs/docker").exists() {
            report +=
                "\nDocker keeps the node's containers: docs/operations/install.md says how to remove them.";
        }
        Ok(report)
    }
}

/// # Errors
/// If a node is running on the data.
pub(crate) async fn remove_sandboxes(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(!muster_storage::is_in_use(data_dir), "a node still uses {}: stop it first", data_dir.display());
    muster_agent::volumes::Volumes::dismiss_images(data_dir).await;
    let sandbox_dir = data_dir.join(muster_agent::SANDBOX_DIR);
    if sandbox_dir.exists() {
        SandboxEngine::remove_all(&sandbox_dir).await?;
    }
    muster_agent::sleep_storage::release(data_dir, true).await;
    Ok(())
}

fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("systemctl").args(arguments).output().context("cannot run `systemctl`")?;
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`systemctl {}` failed: {}", arguments.join(" "), why.trim());
    Ok(())
}
