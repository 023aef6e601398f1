//! Sorts steps so that each comes after those that it needs.

use std::collections::BTreeMap;

use muster_client::api::{Function, FunctionSpec};

use super::routes::{address, wanted};
use super::steps::{Kind, Step};

/// Plans, accounts, functions and connectors, then the deletions in the opposite order. A function comes after the new
/// functions that it invokes or connects to, and after those that take over its routes, which its new code may not serve. A cycle is broken
/// anywhere, and the plan decides whether that works.
pub(super) fn sorted(mut steps: Vec<Step>, present: &[Function]) -> Vec<Step> {
    steps.sort_by(|a, b| match (a.file.is_none(), b.file.is_none()) {
        (true, true) => b.kind.cmp(&a.kind),
        (one, other) => (one, a.kind).cmp(&(other, b.kind)),
    });
    let functions = steps.iter().enumerate().filter(|(_, step)| step.kind.namespace() == Kind::Function);
    let places: BTreeMap<&str, usize> = functions.map(|(at, step)| (step.name.as_str(), at)).collect();
    let existing: BTreeMap<&str, _> =
        present.iter().map(|found| (found.name.as_str(), &found.spec.routes)).collect();
    let takers: BTreeMap<_, usize> = (steps.iter().enumerate())
        .flat_map(|(at, step)| wanted(step).iter().map(move |route| (address(route), at)))
        .collect();
    let needs = |step: &Step| -> Vec<usize> {
        let Some(spec) = step.spec() else { return Vec::new() };
        let used = invoked(spec).chain(spec.services.iter().map(String::as_str));
        let new = used.filter(|name| !existing.contains_key(name)).filter_map(|name| places.get(name));
        let held = existing.get(step.name.as_str()).copied().into_iter().flatten();
        new.chain(held.filter_map(|route| takers.get(&address(route)))).copied().collect()
    };
    let mut needs: Vec<_> = steps.iter().map(needs).map(Some).collect();
    let mut order = Vec::new();
    (0..steps.len()).for_each(|at| visit(at, &mut needs, &mut order));
    let mut steps: Vec<_> = steps.into_iter().map(Some).collect();
    order.into_iter().filter_map(|at| steps[at].take()).collect()
}

/// The functions that a function sends requests or events to. Callback URLs are among them, but match no name.
pub(super) fn invoked(spec: &FunctionSpec) -> impl Iterator<Item = &str> {
    let targets = [&spec.on_success, &spec.on_failure, &spec.sends_events_to];
    spec.calls.iter().chain(targets.into_iter().flatten()).map(String::as_str)
}

/// `needs` is `None` for a step that was visited.
fn visit(at: usize, needs: &mut [Option<Vec<usize>>], order: &mut Vec<usize>) {
    if let Some(needed) = needs[at].take() {
        needed.into_iter().for_each(|other| visit(other, needs, order));
        order.push(at);
    }
}
