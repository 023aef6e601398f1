//! Tells the cluster the [settings](muster_core::settings) in this node's file, and takes those that the file lacks.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use muster_admin::App;
use muster_core::settings::{self, Command};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_identity::secrets::Purpose;
use muster_jobs::Callbacks;
use muster_s3::Variables;
use tokio::time::sleep;

use crate::backups::DailyBackups;
use crate::install::STATE;

const RETRY_EVERY: Duration = Duration::from_millis(500);

/// Returns once the cluster has them.
pub(crate) async fn state(callbacks: Option<Callbacks>, backups: Option<DailyBackups>, app: App) {
    // Until the node has finished its start, its state may be old, or that of the cluster from which this one was restored.
    let is_ready = || {
        app.is_host.get().is_some() && app.consensus.with_state(|state| state.version >= SAFE_DEFAULTS_SINCE)
    };
    let backups = backups.filter(is_chosen);
    while !is_ready() || propose(callbacks, backups.as_ref(), &app).await.is_err() {
        sleep(RETRY_EVERY).await;
    }
}

async fn propose(
    callbacks: Option<Callbacks>,
    backups: Option<&DailyBackups>,
    app: &App,
) -> anyhow::Result<()> {
    let node = app.consensus.node();
    let known = app.consensus.with_state(|state| state.settings.clone());
    if callbacks.is_some() || known.callbacks.is_stated_by(node) {
        let command = Command::Callbacks { node, stated: callbacks.map(Into::into) };
        app.consensus.propose(muster_core::Command::Settings(command)).await??;
    }
    let variables = Variables::from_env();
    let stated = match backups {
        // It must not replace the credentials of others with none.
        Some(own) if own.is_in_bucket() && !variables.has_key() => return Ok(()),
        Some(own) => Some(for_cluster(own, &variables, app).await?),
        None => None,
    };
    if stated.is_some() || known.backups.is_stated_by(node) {
        app.consensus.propose(muster_core::Command::Settings(Command::Backups { node, stated })).await??;
    }
    Ok(())
}

async fn for_cluster(
    own: &DailyBackups,
    variables: &Variables,
    app: &App,
) -> anyhow::Result<settings::Backups> {
    let variables = if own.is_in_bucket() {
        Some(app.secrets.encrypt(Purpose::BackupBucket, &serde_json::to_string(&variables.0)?).await?)
    } else {
        None
    };
    let keep = own.keep.try_into().unwrap_or(u32::MAX);
    Ok(settings::Backups { dir: own.dir.to_string_lossy().into_owned(), keep, variables })
}

/// Whether it names another place than the one that `install` writes on every host.
fn is_chosen(backups: &DailyBackups) -> bool {
    backups.dir != Path::new(STATE).join("backups")
}

/// Where this node's backups go now.
pub(crate) async fn backups(
    own: Option<&DailyBackups>,
    app: &App,
) -> anyhow::Result<Option<(DailyBackups, Variables)>> {
    let variables = Variables::from_env();
    let is_complete = |own: &DailyBackups| is_chosen(own) && (!own.is_in_bucket() || variables.has_key());
    // A trial restore is paused, and must not write to the bucket of the original.
    let known = app
        .consensus
        .with_state(|state| if state.paused { None } else { state.settings.backups.value.clone() });
    let is_usable = |known: &settings::Backups| match own {
        Some(own) if is_chosen(own) => !is_complete(own) && own.dir == Path::new(&known.dir),
        _ => true,
    };
    let Some(known) = known.filter(is_usable) else { return Ok(own.map(|own| (own.clone(), variables))) };
    let shared = DailyBackups { dir: known.dir.into(), keep: known.keep as usize };
    match known.variables {
        Some(encrypted) => {
            let text = app.secrets.decrypt(Purpose::BackupBucket, &encrypted).await;
            let text = text.context("cannot decrypt the cluster's credentials for its bucket")?;
            Ok(Some((shared, Variables(serde_json::from_str(&text)?))))
        }
        // A directory that this host lacks is no share, but a disk of the other host.
        None if tokio::fs::try_exists(&shared.dir).await.unwrap_or_default() => Ok(Some((shared, variables))),
        None => Ok(own.map(|own| (own.clone(), variables))),
    }
}
