//! Refuses what the cluster would accept, but the user hardly wants.

use std::collections::BTreeSet;

use muster_client::api::{FunctionSpec, Uses};
use muster_client::{Client, Error};

use super::directory::Content;
use super::order::invoked;
use super::steps::{Kind, Step};
use super::{Present, Run, routes};
use crate::failure::{ErrorContext, Failure};

pub(super) async fn check(run: &Run<'_>, present: &Present, steps: &[Step]) -> Result<(), Failure> {
    check_deletions(run, present, steps, "nothing was changed").await
}

/// `outcome` begins the error.
pub(super) async fn check_deletions(
    run: &Run<'_>,
    present: &Present,
    steps: &[Step],
    outcome: &str,
) -> Result<(), Failure> {
    if run.arguments.force || !steps.iter().any(Step::deletes) {
        return Ok(());
    }
    let mut reasons: Vec<_> = too_many(present, steps).into_iter().collect();
    for step in steps.iter().filter(|step| step.deletes()) {
        let uses = uses(&run.context.client, step).await.doing(format_args!("check what uses {step}"))?;
        if uses.unfinished > 0 {
            reasons.push(format!("{step} has unfinished invocations ({})", uses.unfinished));
        }
        if step.kind.namespace() == Kind::Function {
            let is_tcp = present.function(step).is_some_and(|function| function.spec.is_tcp());
            let lists_it = |spec: &FunctionSpec| is_tcp && spec.services.contains(&step.name);
            let clients =
                steps.iter().filter(|other| other.spec().is_some_and(lists_it)).map(Step::to_string);
            let callers = callers(run, steps, &step.name, &uses).into_iter().chain(clients);
            reasons
                .extend(callers.map(|caller| format!("{caller} needs `{}`, which has no file", step.name)));
        }
    }
    if reasons.is_empty() {
        return Ok(());
    }
    let reasons = reasons.join("\n  ");
    Err(Failure::failed(format!(
        "{outcome}, because it is not safe to prune:\n  {reasons}\n  to prune anyway, add --force"
    )))
}

/// Why the directory seems to be incomplete, or the wrong one.
fn too_many(present: &Present, steps: &[Step]) -> Option<String> {
    let listed: BTreeSet<_> = steps.iter().flat_map(routes::wanted).map(routes::address).collect();
    let is_renamed = |step: &Step| {
        let own = present.function(step).map_or(&[][..], |function| &function.spec.routes);
        !own.is_empty() && own.iter().all(|route| listed.contains(&routes::address(route)))
    };
    let managed = steps.iter().filter(|step| step.kept.is_none() && present.has(step));
    let (lost, kept): (Vec<_>, Vec<_>) = managed.partition(|step| step.deletes() && !is_renamed(step));
    let first = lost.first()?;
    if kept.is_empty() {
        return Some(format!(
            "the cluster has nothing that the directory describes, and would lose what it has, such as {first}: if this is \
             the right directory and cluster, apply it once without --prune"
        ));
    }
    let most = |lost: usize, kept: usize, what: &str, example: &Step| {
        (lost > kept.max(1)).then(|| {
            format!(
                "{lost} of {} {what}s would be deleted, such as {example}: are files missing?",
                lost + kept
            )
        })
    };
    let of_one_kind =
        [Kind::Function, Kind::Connector, Kind::Account, Kind::Plan].into_iter().find_map(|kind| {
            let count = |steps: &[&Step]| steps.iter().filter(|step| step.kind == kind).count();
            most(count(&lost), count(&kept), &kind.to_string(), lost.iter().find(|step| step.kind == kind)?)
        });
    of_one_kind.or_else(|| most(lost.len(), kept.len(), "resource", first))
}

/// Who would still refer to a function after the run. For what has a file, the file decides.
fn callers(run: &Run<'_>, steps: &[Step], name: &str, uses: &Uses) -> BTreeSet<String> {
    let step_of = |kind, name: &str| {
        steps.iter().find(|step| step.kind.namespace() == kind && step.name == name && step.kept.is_none())
    };
    let functions = uses.functions.iter().filter(|caller| {
        step_of(Kind::Function, caller).is_none_or(|step| !step.deletes() && uses.pinned.contains(caller))
    });
    let accounts = uses.accounts.iter().filter(|account| step_of(Kind::Account, account).is_none());
    let granted = run.directory.resources.iter().filter_map(|resource| match &resource.content {
        Content::Account(account) if account.invokes(name) => Some(&account.name),
        _ => None,
    });
    let calling =
        steps.iter().filter(|step| step.spec().is_some_and(|spec| invoked(spec).any(|to| to == name)));
    (calling.map(Step::to_string))
        .chain(functions.map(|caller| format!("function `{caller}`")))
        .chain(accounts.chain(granted).map(|account| format!("a grant of account `{account}`")))
        .chain((uses.hidden > 0).then(|| "a function or grant of another account".to_owned()))
        .collect()
}

async fn uses(client: &Client, step: &Step) -> Result<Uses, Error> {
    let found = match step.kind {
        Kind::Plan => Ok(Uses::default()),
        Kind::Account => client.account_uses(&step.name).await,
        Kind::Function | Kind::Connector => client.function_uses(&step.name).await,
    };
    match found {
        // It was deleted meanwhile.
        Err(error) if error.status() == Some(404) => Ok(Uses::default()),
        found => found,
    }
}
