//! Tells an instance its host names, for settings such as Django's `ALLOWED_HOSTS`.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_core::functions::Spec;
use muster_core::ids::FunctionName;

use crate::Context;

const VARIABLE: &str = "MUSTER_HOSTS";

/// The function's own host comes first, and then those of its routes. A value in `env` is kept.
pub(crate) fn add_to(mut spec: Arc<Spec>, context: &Context, function: &FunctionName) -> Arc<Spec> {
    let state = context.consensus.cluster_state();
    let host_of = |function: &FunctionName| context.apps.as_ref()?.host_of(&state, function);
    // The app may be a proxy that passes its requests on to an accessory.
    let app = spec.app.stack.as_ref().and_then(|_| state.functions.app_of(function));
    let of_app =
        app.as_ref().and_then(|app| state.functions.get(app.as_str())).map(|app| &app.current().spec);
    let own = [host_of(function), app.as_ref().and_then(host_of)];
    let routes = spec.routes.iter().chain(of_app.iter().flat_map(|app| &app.routes));
    let routed: BTreeSet<&str> = routes.map(|route| route.host.as_str()).collect();
    let all = own.iter().flatten().map(String::as_str).chain(routed).collect::<Vec<_>>().join(",");
    if !all.is_empty() {
        Arc::make_mut(&mut spec).env.entry(VARIABLE.to_owned()).or_insert(all);
    }
    spec
}
