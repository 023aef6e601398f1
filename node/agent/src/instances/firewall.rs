//! Tells the engines the nodes' addresses, which instances must not reach.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_net::tasks::repeat;

use super::context::Context;

/// Nodes join rarely, but their host names may resolve to other addresses at any time.
const UPDATE_EVERY: Duration = Duration::from_secs(10);

pub(super) async fn run(context: Arc<Context>) {
    repeat(async move || {
        let addresses: BTreeSet<String> = context.consensus.with_state(|state| {
            let profiles = state.nodes.iter().map(|(_, node)| &node.profile);
            profiles.flat_map(|profile| [profile.http.clone(), profile.peer.clone()]).collect()
        });
        for engine in context.engines.values() {
            engine.close_ports(addresses.clone()).await;
        }
        UPDATE_EVERY
    })
    .await;
}
