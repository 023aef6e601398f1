//! Warns of the files that instances have written outside of volumes. Every command that replaces instances begins here.

use futures_util::future::join_all;
use muster_client::Client;
use muster_client::api::{Function, UnsavedFiles, UnsavedPath};
use muster_core::unsaved::WARNING;
use muster_core::volumes::is_database;

use super::keep::Kept;
use super::workers;
use crate::confirm::Confirmation;
use crate::failure::Failure;
use crate::output::{escaped, note};
use crate::project::volumes::{add, to_toml};

/// Whether the user has been told what is lost.
#[derive(Clone, Copy, Default)]
pub(crate) struct Notice {
    is_given: bool,
}

impl Notice {
    /// For a command that replaces the instances of these functions. In a script it only warns.
    pub(crate) async fn give(client: &Client, functions: &[String]) -> Notice {
        let listings = join_all(functions.iter().map(|name| list(client, name))).await;
        let mut notice = Notice::default();
        for (name, files) in functions.iter().zip(&listings) {
            notice.is_given |= warn(name, files);
        }
        notice
    }

    /// As [`give`](Self::give), for an app and its workers, and without the files that are `kept`.
    pub(crate) async fn give_for_app(
        client: &Client,
        app: &Function,
        kept: &Kept,
    ) -> Result<Notice, Failure> {
        let mut functions: Vec<_> = workers::declared(&app.name, &app.spec).collect();
        let mut is_given = false;
        if kept.is_empty() {
            functions.insert(0, app.name.clone());
        } else {
            is_given = warn(&app.name, &kept.check(client, &app.name).await?);
        }
        is_given |= Notice::give(client, &functions).await.is_given;
        Ok(Notice { is_given })
    }

    /// As [`give`](Self::give), for the functions of accessories, whose files `--keep` cannot move.
    pub(crate) async fn give_for_accessories(client: &Client, functions: &[String]) -> Notice {
        let mut notice = Notice::default();
        for name in functions {
            let paths = list(client, name).await.paths;
            if !paths.is_empty() {
                note(&format!(
                    "warning: the accessory `{name}` has written {} outside of its `volumes`, which is lost whenever it restarts",
                    escaped(&paths.join(", "))
                ));
                notice.is_given = true;
            }
        }
        notice
    }

    pub(crate) fn and(self, other: Notice) -> Notice {
        Notice { is_given: self.is_given || other.is_given }
    }

    /// Asks on a terminal whether to go on with `what`, if something would be lost.
    pub(crate) fn confirm(self, confirmation: &Confirmation, what: &str) -> Result<Notice, Failure> {
        if self.is_given {
            confirmation.ask(&format!("{what}, and lose these files"))?;
        }
        Ok(self)
    }

    /// The warning of a deployment, without the part that this notice has made in more detail.
    pub(crate) fn rest_of(self, deployed: &Function) -> Option<&str> {
        let warning = deployed.warning.as_deref()?;
        let rest = match warning.split_once(WARNING) {
            Some((rest, _)) if self.is_given => rest.trim_end_matches("; "),
            _ => warning,
        };
        (!rest.is_empty()).then_some(rest)
    }

    /// Warns of what the new instances have written at their start, unless the user knows of such files.
    pub(super) async fn follow_up(self, client: &Client, name: &str) {
        if self.is_given {
            return;
        }
        let files = list(client, name).await;
        if !files.paths.is_empty() {
            note(&format!(
                "warning: `{name}` writes {} outside of a volume, which is lost whenever an instance ends{}",
                escaped(&files.paths.join(", ")),
                details(&files)
            ));
        }
    }
}

async fn list(client: &Client, name: &str) -> UnsavedFiles {
    match client.unsaved_files(name).await {
        Ok(files) => files,
        // The function is gone, the change will be refused, or the cluster is too old to say.
        Err(error) if matches!(error.status(), Some(401 | 403 | 404)) => UnsavedFiles::default(),
        Err(_) => {
            let mut files = UnsavedFiles::default();
            files.unknown.push("its instances".to_owned());
            files
        }
    }
}

/// Returns whether there was something to say.
fn warn(name: &str, files: &UnsavedFiles) -> bool {
    if !files.paths.is_empty() {
        note(&format!(
            "warning: `{name}` has written {} outside of a volume, and will lose that with its instances{}",
            escaped(&files.paths.join(", ")),
            details(files)
        ));
    }
    if !files.unknown.is_empty() {
        note(&format!(
            "warning: `{name}` may lose unknown files: those of {} cannot be listed, or not all of them",
            files.unknown.join(", ")
        ));
    }
    !files.paths.is_empty() || !files.unknown.is_empty()
}

/// The sizes, and how to keep the files. Each line begins with a line break.
fn details(files: &UnsavedFiles) -> String {
    let mut lines = vec![String::new()];
    for UnsavedPath { path, files, bytes, .. } in &files.sizes {
        let noun = if *files == 1 { "file" } else { "files" };
        lines.push(format!("{}: {files} {noun}, {}", escaped(path), crate::human::size(*bytes)));
    }
    let mut volumes = Vec::new();
    // Other names would need quotes in a shell.
    let is_plain = |path: &str| path.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it));
    for path in files.paths.iter().filter(|path| is_plain(path) && (path.ends_with('/') || is_database(path)))
    {
        add(&mut volumes, path.trim_end_matches('/'));
    }
    if volumes.len() < files.paths.len() {
        lines.push(
            "only a directory or an SQLite file can be a volume, so make the app put other files into one"
                .into(),
        );
    }
    if !volumes.is_empty() {
        let options: Vec<_> = volumes.iter().map(|volume| format!("--keep {}", volume.path)).collect();
        lines.push(format!("`muster up {}` moves the files into volumes like these:", options.join(" ")));
        lines.extend(
            to_toml(&volumes).lines().filter(|line| !line.is_empty()).map(|line| format!("  {line}")),
        );
    }
    lines.join("\n  ")
}
