//! `--prune`: what may be deleted because it has no file.

use std::collections::BTreeSet;

use muster_client::api::{Change, Role};
use muster_core::accounts::ROOT;

use super::Present;
use super::directory::{Directory, own_file};
use super::steps::{Kind, Step};
use crate::connect;
use crate::failure::Failure;

/// Every cluster has them from its start.
const BUILT_IN_PLANS: [&str; 2] = [muster_core::plans::DEFAULT_PLAN, "per-invocation"];

/// The deletions. `wanted`: the steps of the directory's files.
///
/// # Errors
/// If the directory is a single function.
pub(super) fn steps(directory: &Directory, wanted: &[Step], present: &Present) -> Result<Vec<Step>, Failure> {
    let path = directory.path.display();
    if own_file(&directory.path).is_some() {
        return Err(Failure::Usage(format!(
            "{path} is a single function, so --prune would delete all others: name the directory that has all of them"
        )));
    }
    let named: BTreeSet<_> = wanted.iter().map(|step| (step.kind.namespace(), step.name.as_str())).collect();
    let unlisted =
        candidates(present).filter(|step| !named.contains(&(step.kind.namespace(), step.name.as_str())));
    let is_worker =
        |step: &Step| step.kind == Kind::Function && super::workers::is_declared(&step.name, wanted, present);
    let is_environment =
        |step: &Step| step.kind == Kind::Function && directory.declares_environment(&step.name);
    let mut steps: Vec<_> = unlisted.filter(|step| !is_worker(step) && !is_environment(step)).collect();
    let covers = |kind| directory.has(kind) || kind == Kind::Connector && directory.has(Kind::Function);
    for Step { kind, changes, kept, .. } in steps.iter_mut().filter(|step| !covers(step.kind)) {
        changes.clear();
        *kept = Some(format!("no {kind}s are pruned, because {path} has no {kind} file"));
    }
    Ok(steps)
}

/// The deletion of everything that a directory of this caller may stand for. An accessory goes with its app.
fn candidates(present: &Present) -> impl Iterator<Item = Step> {
    let admins = present.accounts.iter().filter(|account| account.role == Role::Admin);
    let admins: BTreeSet<&str> = admins.map(|account| account.name.as_str()).collect();
    let caller = present.caller.as_str();
    // Tenants deploy their own functions, and an admin's directory does not describe them.
    let is_own = move |owner: &str| owner == caller || admins.contains(caller) && admins.contains(owner);
    let functions = present
        .functions
        .iter()
        .filter(move |it| is_own(&it.owner) && it.spec.accessory_of.is_none())
        .map(|function| {
            let kind = if connect::is_connector(&function.spec) { Kind::Connector } else { Kind::Function };
            Step::new(kind, &function.name, vec![Change::DeleteFunction { name: function.name.clone() }])
        });
    let accounts = present.accounts.iter().map(|account| &account.name);
    let accounts = accounts.filter(move |name| ![ROOT, caller].contains(&name.as_str()));
    let own = present.accounts.iter().find(|account| account.name == caller);
    let manages_plans = own.is_some_and(|own| matches!(own.role, Role::Admin | Role::Billing));
    let plans = present.plans.iter().map(|plan| &plan.name);
    let plans = plans.filter(move |name| manages_plans && !BUILT_IN_PLANS.contains(&name.as_str()));
    functions
        .chain(
            accounts.map(|name| {
                Step::new(Kind::Account, name, vec![Change::DeleteAccount { name: name.clone() }])
            }),
        )
        .chain(plans.map(|name| Step::new(Kind::Plan, name, vec![Change::DeletePlan { name: name.clone() }])))
}
