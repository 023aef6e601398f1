//! Names are shared by all accounts, so a file may name a stranger's function by accident. Its owner would lose the function,
//! and could read the new code and environment.

use muster_client::Client;
use muster_client::api::{Account, Action, Function, Role};

use super::completion;
use super::failure::{ErrorContext, Failure};

/// The `--owner` option of commands that deploy.
#[derive(clap::Args)]
pub(super) struct Owners {
    /// Replace a function even if it belongs to this account, which stays its owner. Can be repeated
    #[arg(long = "owner", value_name = "ACCOUNT", add = completion::accounts())]
    accepted: Vec<String>,
}

impl Owners {
    /// Refuses to replace the function of another account, unless someone has chosen that.
    pub(super) async fn check(
        &self,
        client: &Client,
        caller: &str,
        function: &Function,
    ) -> Result<(), Failure> {
        let Function { name, owner, .. } = function;
        if owner == caller || self.accepted.contains(owner) {
            return Ok(());
        }
        if is_shared(client, caller, function).await.doing(format_args!("check the owner of `{name}`"))? {
            return Ok(());
        }
        let is_member =
            client.caller().await.is_ok_and(|caller| caller.teams.iter().any(|own| own.team == *owner));
        let hint = if is_member {
            format!("to deploy it as your team, add `--as {owner}`")
        } else {
            format!(
                "choose another name. If you mean to replace that account's function, and to let it read your code and \
                 environment, add `--owner {owner}`"
            )
        };
        Err(Failure::failed(format!(
            "nothing was changed: function `{name}` belongs to the account `{owner}`\n  {hint}"
        )))
    }
}

/// Admins share their functions. Others share one whose exact name they are granted, or that they have deployed for this owner before.
async fn is_shared(client: &Client, caller: &str, function: &Function) -> Result<bool, muster_client::Error> {
    let Account { role, grants, created_at, .. } = client.account(caller).await?;
    if role == Role::Admin {
        return Ok(client.account(&function.owner).await?.role == Role::Admin);
    }
    if grants.iter().any(|grant| grant.pattern == function.name && grant.actions.contains(&Action::Manage)) {
        return Ok(client.function_uses(&function.name).await?.managed_by_name);
    }
    // The oldest version may be from before a transfer, and a deleted account may have had the caller's name.
    let versions = client.versions(&function.name).await?;
    Ok(versions.iter().rev().skip(1).any(|version| version.by == caller && version.created_at >= created_at))
}
