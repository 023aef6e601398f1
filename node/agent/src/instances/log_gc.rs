//! Removes the logs of deleted functions and tenants. A new function of the same name may belong to another account,
//! which must not read them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_engine::Engine;
use muster_net::tasks::every;

use super::context::Context;
use crate::logs::{is_of_deleted_tenant, with_tenants};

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
            remove_deleted_tenants(&context, engine.as_ref()).await;
        }
    })
    .await;
}

async fn remove_deleted_tenants(context: &Context, engine: &dyn Engine) {
    for name in context.consensus.with_state(with_tenants) {
        for origin in engine.logged(&name).await.unwrap_or_default() {
            // The state is read after the list, so it has every tenant that was created meanwhile.
            let is_deleted = context.consensus.with_state(|state| {
                is_of_deleted_tenant(state, &name, origin.tenant.as_ref(), origin.generation)
            });
            if is_deleted {
                engine.remove_logs(origin).await;
            }
        }
    }
}
