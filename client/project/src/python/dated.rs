//! An old release often names no upper bounds, and breaks with the latest releases of its dependencies. If a pinned distribution
//! cannot be imported, it gets the dependencies of its own time. Nothing else is held back, since that would cost security fixes.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;
use tokio::process::Command;

use super::line::{self, distribution};
use super::{Dependencies, Installer};
use crate::tools::{output_of, with_progress};

const SCRIPT: &str = include_str!("dated.py");

#[derive(Debug, Deserialize)]
pub(super) struct Breakage {
    pub(super) failing: BTreeSet<String>,
    /// They exclude the releases after `day`.
    constraints: Vec<String>,
    pub(super) day: String,
}

impl Breakage {
    /// `None` if all is well, or if this machine or the index cannot tell.
    pub(super) async fn find(installer: &Installer<'_>, packages: &Path) -> Option<Breakage> {
        let Installer { needs, interpreter, .. } = installer;
        let is_complete =
            needs.locked.is_some() || needs.requirements.iter().any(|line| line.contains("--hash"));
        if is_complete || pinned(needs).is_empty() || !interpreter.runs_here().await {
            return None;
        }
        let found = look(installer, packages, &installer.only_index().await?).await?;
        (!found.constraints.is_empty()).then_some(found)
    }

    pub(super) fn avoided_in(&self, needs: &Dependencies) -> Dependencies {
        Dependencies { constraints: [&needs.constraints[..], &self.constraints].concat(), ..needs.clone() }
    }

    /// Whether another installation of the same project has fewer failures, and no new one.
    pub(super) async fn is_less_in(&self, installer: &Installer<'_>, packages: &Path) -> bool {
        let after = look(installer, packages, "").await;
        after.is_some_and(|after| after.failing != self.failing && after.failing.is_subset(&self.failing))
    }
}

async fn look(installer: &Installer<'_>, packages: &Path, index: &str) -> Option<Breakage> {
    let mut python = Command::new(installer.interpreter.same_version().await?);
    python.args(["-Ic", SCRIPT]).arg(installer.dir).arg(packages).arg(index).args(pinned(installer.needs));
    serde_json::from_str(&with_progress("import", output_of(&mut python)).await?).ok()
}

fn pinned(needs: &Dependencies) -> BTreeSet<String> {
    let is_pin =
        |line: &&String| ["<", "==", "~=", "@"].iter().any(|sign| line::versions(line).contains(sign));
    needs
        .requirements
        .iter()
        .chain(&needs.constraints)
        .filter(is_pin)
        .map(|line| distribution(line))
        .collect()
}
