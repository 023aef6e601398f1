//! A route that moves stays with its function until the next one is ready.

use std::collections::BTreeSet;

use muster_client::api::{Change, FunctionSpec, Route};
use serde_json::json;

use super::Present;
use super::steps::{Step, put};

/// As nodes compare routes: the host and the prefix.
pub(super) type Address = (String, String);

pub(super) fn address(route: &Route) -> Address {
    (route.host.trim_end_matches('.').to_ascii_lowercase(), route.path.trim_end_matches('/').to_owned())
}

/// The routes in the step's file.
pub(super) fn wanted(step: &Step) -> &[Route] {
    step.spec().map_or(&[], |spec| &spec.routes)
}

/// Takes the routes that move out of the deployments, and into their handovers. `steps`: in their final order.
pub(super) fn postpone(steps: &mut [Step], present: &Present) {
    let held = |step: &Step| present.function(step).map_or(&[][..], |function| &function.spec.routes);
    let listed: BTreeSet<_> = steps.iter().flat_map(wanted).map(address).collect();
    let given_up = |step: &Step| -> Vec<Route> {
        let routes = held(step).iter().filter(|route| step.kept.is_none() && !has(wanted(step), route));
        routes.filter(|route| step.file.is_none() || listed.contains(&address(route))).cloned().collect()
    };
    let mut free: BTreeSet<_> = steps.iter().flat_map(given_up).map(|route| address(&route)).collect();
    let hosts: BTreeSet<_> = free.iter().map(|(host, _)| host.clone()).collect();
    let all: BTreeSet<_> =
        present.functions.iter().flat_map(|function| &function.spec.routes).map(address).collect();
    for step in steps {
        let lost = given_up(step);
        let held = held(step);
        let mut routes = wanted(step).to_vec();
        let Some(mut spec) = deployed(step) else { continue };
        if !lost.is_empty() {
            step.lost_routes = Some((json!(held), json!(routes)));
        }
        // A new path on such a host would take requests away as well.
        spec.routes.retain(|route| {
            let at = address(route);
            !free.remove(&at) && (all.contains(&at) || !hosts.contains(&at.0))
        });
        // What a later step takes, as when two functions swap their routes.
        for route in lost.into_iter().filter(|route| free.contains(&address(route))) {
            spec.routes.push(route.clone());
            routes.push(route);
        }
        step.changes.pop();
        step.changes.push(put(&step.name, &spec));
        if spec.routes != routes {
            step.handover.push(Change::TakeRoutes { name: step.name.clone(), routes });
        }
    }
}

fn deployed(step: &Step) -> Option<FunctionSpec> {
    let Change::PutFunction { spec, .. } = step.changes.last()? else { return None };
    Some(FunctionSpec::clone(spec))
}

fn has(routes: &[Route], route: &Route) -> bool {
    routes.iter().any(|other| address(other) == address(route))
}
