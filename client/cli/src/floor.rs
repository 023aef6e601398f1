//! Refuses a cluster that is older than the previous release.

use std::collections::BTreeMap;

use muster_client::{Client, Consistency, Options};
use muster_core::version::FLOOR;

use super::context::Context;
use super::failure::Failure;

/// For the commands that would get a wrong result from such a cluster, where the others get an error.
pub(super) async fn check(context: &Context) -> Result<(), Failure> {
    let options = Options { wait_and_retry: false, ..context.options.clone() };
    let client = Client::with_options(&context.urls, context.key.clone(), options)
        .map_err(|error| Failure::Usage(error.to_string()))?
        .with_consistency(Consistency::Local);
    // The command reports a failed request itself, and says what it wanted to do.
    let Ok(platform) = client.platform(&BTreeMap::new()).await else { return Ok(()) };
    if platform.cluster_version >= Some(FLOOR.0) {
        return Ok(());
    }
    Err(Failure::failed(
        "the cluster runs a release before 1.2: use the `muster` of that release until all nodes are upgraded \
         (docs/operations/upgrade.md)",
    ))
}
