//! Removes the logs of deleted functions. A new function of the same name may belong to another account, which must not
//! read them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_net::tasks::every;

use super::context::Context;

const COLLECT_EVERY: Duration = Duration::from_secs(60);

pub(super) async fn run(context: Arc<Context>) {
    every(COLLECT_EVERY, async move || {
        // A replica that has not caught up lacks new functions, whose logs must stay.
        if context.consensus.linearize().await.is_err() {
            return;
        }
        let functions: BTreeMap<_, _> = context.consensus.with_state(|state| {
            state.functions.iter().map(|(name, function)| (name.clone(), function.created_at)).collect()
        });
        for engine in context.engines.values() {
            engine.retain_logs(functions.clone()).await;
        }
    })
    .await;
}
