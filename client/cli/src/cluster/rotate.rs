//! `muster cluster rotate`: replace the peer secret or the key for secrets.

use std::time::{Duration, Instant};

use muster_client::api::KeyRotation;

use super::super::context::Context;
use super::super::failure::{ErrorContext, Failure};
use super::super::output::note;
use super::POLL_INTERVAL;

/// How long to wait, unless `--timeout` is given. The rotation continues after that.
const COMPLETE_WITHIN: Duration = Duration::from_secs(120);
/// When the user is told what takes so long.
const EXPLAIN_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Key {
    PeerSecret,
    SecretsKey,
}

pub(super) async fn run(context: &Context, key: Key) -> Result<(), Failure> {
    let (begun, replaced) = match key {
        Key::PeerSecret => {
            (context.client.rotate_peer_secret().await, "the peer secret and the key for secrets")
        }
        Key::SecretsKey => (context.client.rotate_secrets_key().await, "the key for secrets"),
    };
    begun.changing(format_args!("replace {replaced}"))?;
    let done = wait_until_complete(context).await?;
    context.output.show(&done, || {
        let file = match done.key_file.as_ref() {
            Some(file) if !done.nodes_behind.contains(&done.node) => format!("{file} of node {}", done.node),
            _ => "`secrets.key_file` of the leader".to_owned(),
        };
        format!(
            "replaced {replaced}\nSave {file} now, apart from the backups: new backups need its key {}. Keep your earlier \
             copy for the earlier backups.",
            done.secrets_key.as_deref().unwrap_or_default()
        )
    })?;
    for node in &done.nodes_behind {
        note(&format!(
            "node {node} has missed this, and gets the new keys when it returns. If its disk may be in the wrong hands, \
             remove the node and rotate the peer secret"
        ));
    }
    if done.values_with_old_keys > 0 {
        note(&format!(
            "{} values still have an earlier key. They are converted as soon as a node has it in its `secrets.key_file`",
            done.values_with_old_keys
        ));
    }
    Ok(())
}

async fn wait_until_complete(context: &Context) -> Result<KeyRotation, Failure> {
    let began = Instant::now();
    let mut has_explained = false;
    loop {
        let progress = context.client.key_rotation().await.doing("check the rotation, which continues")?;
        if progress.rotating.is_none() {
            return Ok(progress);
        }
        if began.elapsed() >= context.timeout.unwrap_or(COMPLETE_WITHIN) {
            return Err(Failure::failed(format!(
                "the rotation is not complete, and continues by itself: {}. Save `secrets.key_file` once \
                 `muster cluster status` no longer shows it",
                obstacle(&progress)
            )));
        }
        if began.elapsed() >= EXPLAIN_AFTER && !std::mem::replace(&mut has_explained, true) {
            note(&obstacle(&progress));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn obstacle(progress: &KeyRotation) -> String {
    let nodes: Vec<String> = progress.nodes_behind.iter().map(|node| format!("node {node}")).collect();
    if nodes.is_empty() {
        format!("{} values are still to be converted", progress.values_with_old_keys)
    } else {
        format!(
            "waiting for {}. A node must run and be able to write its `secrets.key_file`, or be removed",
            nodes.join(", ")
        )
    }
}
