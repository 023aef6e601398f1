//! Refuses a cluster that is older than the previous release.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_client::{Client, Consistency, Options};
use muster_core::version::FLOOR;

use super::context::Context;
use super::failure::Failure;

/// For the commands that would get a wrong result from such a cluster, where the others get an error.
pub(super) async fn check(context: &Context) -> Result<(), Failure> {
    let options = Options { wait_and_retry: false, ..context.options.clone() };
    let ask = async |url| {
        let client = Client::with_options([url], context.key.clone(), options.clone()).map_err(drop)?;
        client.with_consistency(Consistency::Local).platform(&BTreeMap::new()).await.map_err(drop)
    };
    // All at once, so that a node that hangs does not delay the command twice.
    let mut responses: FuturesUnordered<_> = context.urls.iter().map(ask).collect();
    let platform = loop {
        match responses.next().await {
            Some(Ok(platform)) => break platform,
            Some(Err(())) => {}
            // The command reports a failed request itself, and says what it wanted to do.
            None => return Ok(()),
        }
    };
    if platform.cluster_version >= Some(FLOOR.0) {
        return Ok(());
    }
    Err(Failure::failed(
        "the cluster runs a release before 1.2: use the `muster` of that release until all nodes are upgraded \
         (docs/operations/upgrade.md)",
    ))
}
