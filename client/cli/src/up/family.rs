//! An app, its environments and its previews have one owner, whichever of them is deployed first.

use muster_client::api::{Caller, Function, MemberRole, Role};
use muster_core::functions::Environment;

use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;
use crate::permission_hint::options;
use crate::ticket::Ticket;

/// Names the app in the spec of an environment. `deployed`: the function that it replaces.
pub(super) async fn attach(
    ticket: &Ticket,
    app: &str,
    file: &mut FunctionFile,
    is_preview: bool,
    deployed: Option<&Function>,
) -> Result<(), Failure> {
    let Some(environment) = &file.environment else { return Ok(()) };
    // The caller may manage only the environment, and the cluster would then refuse it.
    if let Some(Function { owner, spec, .. }) = deployed
        && !spec.annotations.contains_key(Environment::APP)
        && ticket.account.as_ref() != Some(owner)
    {
        return Ok(());
    }
    let annotations = &mut file.spec.annotations;
    annotations.insert(Environment::APP.to_owned(), app.to_owned());
    if !is_preview {
        annotations.insert(Environment::NAME.to_owned(), environment.clone());
    }
    Ok(())
}

/// Refuses to create a function of `app` for another account than its owner, if the caller seems to have forgotten `--as`.
pub(super) async fn check_owner(
    context: &Context,
    app: &str,
    file: &FunctionFile,
    deployed: Option<&Function>,
) -> Result<(), Failure> {
    let name = &file.name;
    let client = &context.client;
    let caller = client.caller().await.doing("look up your account")?;
    let own = &caller.account;
    let functions = client.functions().await.doing(format_args!("look for the owner of `{app}`"))?;
    let may_have_forgotten = deployed.is_none() && !context.names_account;
    let Some(Function { name: relative, owner, .. }) = nearest_relative(&functions, app, file, &caller)
    else {
        let teams = caller.teams.iter().filter(|membership| membership.role >= MemberRole::Developer);
        let teams = options(teams.map(|membership| membership.team.as_str()));
        if may_have_forgotten && name != app && context.acting.is_none() && !teams.is_empty() {
            return Err(Failure::failed(format!(
                "nothing was changed: `{name}` would be the first function of `{app}`, and so decide its owner\n  add {teams} \
                 for your team, or `--as {own}` for yourself"
            )));
        }
        return Ok(());
    };
    let new_owner = deployed.map_or(own, |function| &function.owner);
    if owner == new_owner {
        return Ok(());
    }
    if may_have_forgotten && could_mean(context, &caller, owner).await? {
        return Err(Failure::failed(format!(
            "nothing was changed: `{relative}` belongs to the account `{owner}`, and `{name}` would belong to `{own}`\n  add \
             `--as {owner}`, or `--as {own}` for a function that is no part of that app"
        )));
    }
    note(&format!(
        "warning: `{name}` belongs to `{new_owner}` and `{relative}` to `{owner}`, so they are not one app: an admin joins them \
         with `muster owner`"
    ));
    Ok(())
}

/// Production, or else another environment, preferably of a team.
fn nearest_relative<'a>(
    functions: &'a [Function],
    app: &str,
    file: &FunctionFile,
    caller: &Caller,
) -> Option<&'a Function> {
    if let Some(production) = functions.iter().find(|function| function.name == app) {
        return Some(production);
    }
    let environments = functions.iter().filter(|function| {
        function.environment.as_ref().is_some_and(|environment| environment.app == app)
            || file.environment_named(&function.name).is_some()
    });
    environments
        .min_by_key(|function| (!is_member(caller, &function.owner), function.owner != caller.account))
}

/// Whether `--as` would let the caller act as `owner`. Admins share their functions without it.
async fn could_mean(context: &Context, caller: &Caller, owner: &str) -> Result<bool, Failure> {
    if caller.role != Role::Admin {
        return Ok(is_member(caller, owner) || caller.person.as_deref() == Some(owner));
    }
    let account = context.client.account(owner).await.doing(format_args!("look up account `{owner}`"))?;
    Ok(account.role != Role::Admin)
}

fn is_member(caller: &Caller, team: &str) -> bool {
    caller.teams.iter().any(|membership| membership.team == team)
}
