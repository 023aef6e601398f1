//! Tells the cluster which interpreters this host has. They may change while the node runs.

use std::sync::Arc;
use std::time::Duration;

use muster_core::interpreters::Installed;
use muster_core::{Command, nodes};
use muster_net::tasks::repeat;

use super::context::Context;

/// A check only looks at the metadata of some files, unless they have changed.
const CHECK_EVERY: Duration = Duration::from_secs(3);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);

pub(super) async fn run(context: Arc<Context>) {
    // A simulated node has no host.
    if context.packages.files().is_err() {
        return;
    }
    repeat(async move || match crate::interpreters::installed().await {
        Ok(installed) => {
            report(&context, installed).await;
            CHECK_EVERY
        }
        Err(error) => {
            tracing::warn!(%error, "an interpreter of this host does not report its version");
            PAUSE_AFTER_FAILURE
        }
    })
    .await;
}

async fn report(context: &Context, installed: Installed) {
    let node = context.node;
    let is_known = context.consensus.with_state(|state| {
        let known = state.nodes.get(node).and_then(|own| own.interpreters.as_ref());
        known.is_some_and(|known| known.installed == installed)
    });
    if !is_known {
        let command = Command::Nodes(nodes::Command::SetInterpreters { node, installed });
        let _next_time = context.consensus.propose(command).await;
    }
}
