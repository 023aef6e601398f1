//! Each account has its own secrets. So setting one under the name that another account's app uses leaves that app as it is.

use std::collections::{BTreeMap, BTreeSet};

use muster_client::api::Function;

use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::permission_hint::options;

/// Functions that a message names.
const NAMED_MAX: usize = 3;

/// Refuses a member who seems to mean its team's secrets, and warns others who manage functions with these names.
pub(super) async fn check(context: &Context, names: &[&str]) -> Result<(), Failure> {
    let client = &context.client;
    let caller = match client.caller().await {
        Ok(caller) if context.acting.is_none() => caller,
        // An error will occur again.
        _ => return Ok(()),
    };
    let functions = client.functions().await.doing("list the functions")?;
    let mut unchanged = BTreeMap::<&str, BTreeSet<&str>>::new();
    for name in names {
        let users: Vec<_> = functions.iter().filter(|function| uses(function, name)).collect();
        if users.iter().all(|function| function.owner != caller.account) {
            for function in users {
                unchanged.entry(&function.owner).or_default().insert(&function.name);
            }
        }
    }
    let own = &caller.account;
    let what = if names.len() == 1 { "this name" } else { "some of these names" };
    let situation = |owners: &[&str], verb: &str| {
        let named = owners
            .iter()
            .flat_map(|owner| unchanged[owner].iter().map(move |name| format!("`{name}` of `{owner}`")));
        format!(
            "{} {verb} the value that its owner has under {what}",
            named.take(NAMED_MAX).collect::<Vec<_>>().join(", ")
        )
    };
    let teams: Vec<_> = caller
        .teams
        .iter()
        .map(|own| own.team.as_str())
        .filter(|team| unchanged.contains_key(team))
        .collect();
    if !teams.is_empty() {
        return Err(Failure::failed(format!(
            "nothing was stored: {}\n  add {} to change that one, or `--as {own}` for a secret of your own",
            situation(&teams, "would keep"),
            options(teams.iter().copied())
        )));
    }
    if !unchanged.is_empty() {
        let owners: Vec<_> = unchanged.keys().copied().collect();
        note(&format!(
            "warning: this sets only a secret of `{own}`, which none of its functions uses. {}\n  to change that one, an admin or \
             a member adds {}",
            situation(&owners, "still has"),
            options(owners.iter().copied())
        ));
    }
    Ok(())
}

fn uses(Function { spec, .. }: &Function, secret: &str) -> bool {
    let webhook = spec.webhook.iter().map(|webhook| &webhook.secret);
    spec.secrets.iter().chain(spec.secret_env.values()).chain(webhook).any(|name| name == secret)
}
