//! `muster grant` and `muster revoke`: which functions an account may use.

use std::collections::BTreeSet;

use clap::ValueEnum;
use muster_client::api::{Account, AccountGrant, Action, Function, Grant};
use muster_client::{Client, Error};

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::{Table, note};
use super::similar::closest;
use super::{accounts, completion, nouns};

/// The accounts with a grant among whose members a revocation looks. Each costs a request.
const HOLDERS_CHECKED_MAX: usize = 20;

/// Allow an account to use functions
#[derive(clap::Args)]
pub(super) struct GrantArguments {
    /// The account
    #[arg(add = completion::accounts())]
    account: String,
    /// The function's name, or a pattern such as 'team-*'
    #[arg(add = completion::functions())]
    function: String,
    /// What the account may do, in addition to what it may do already
    #[arg(long, value_enum, value_delimiter = ',', default_value = "invoke")]
    action: Vec<ActionName>,
}

/// Delete a grant
#[derive(clap::Args)]
pub(super) struct RevokeArguments {
    /// The account
    #[arg(add = completion::accounts())]
    account: String,
    /// The name or pattern, exactly as it was granted
    function: String,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List grants. An owner also sees those of other accounts that cover its functions
    List {
        /// Only the grants of this account
        #[arg(add = completion::accounts())]
        account: Option<String>,
        /// Only the grants that cover this function, by its name or by a pattern
        #[arg(long, value_name = "NAME", add = completion::functions())]
        function: Option<String>,
    },
    /// Show a grant
    Show(RevokeArguments),
    /// Delete a grant, as `muster revoke` does
    Delete(RevokeArguments),
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List { account, function } => {
                let rows = rows(&context.client, account.as_deref(), function.as_deref()).await;
                let rows = rows.doing("list grants")?;
                context.output.list(&rows, "grants", || table(&rows))
            }
            Verb::Show(RevokeArguments { account, function }) => {
                let what = format!("grant `{function}` of account `{account}`");
                let rows = rows(&context.client, Some(&account), None).await.doing("list grants")?;
                let row = nouns::find(rows, &what, |row| row.pattern == function)?;
                context.output.show(&row, || table(std::slice::from_ref(&row)).to_string())
            }
            Verb::Delete(arguments) => revoke(context, arguments).await,
        }
    }
}

async fn rows(
    client: &Client,
    account: Option<&str>,
    function: Option<&str>,
) -> Result<Vec<AccountGrant>, Error> {
    let chosen = |mut rows: Vec<AccountGrant>| {
        rows.retain(|row| account.is_none_or(|account| row.account == account));
        rows
    };
    match (function, account) {
        (Some(function), _) => client.function_grants(function).await.map(chosen),
        (None, Some(_)) => match of_accounts(client, account).await {
            // An owner may not read the account, but those of its grants that cover the owner's functions.
            Err(refused) if refused.status() == Some(403) => {
                client.grants().await.ok().map(chosen).filter(|rows| !rows.is_empty()).ok_or(refused)
            }
            rows => rows,
        },
        (None, None) => client.grants().await,
    }
}

async fn of_accounts(client: &Client, account: Option<&str>) -> Result<Vec<AccountGrant>, Error> {
    let accounts = accounts::one_or_all(client, account).await?;
    let rows = accounts.into_iter().flat_map(|Account { name, grants, .. }| {
        grants.into_iter().map(move |grant| AccountGrant::new(&name, grant))
    });
    Ok(rows.collect())
}

/// The grants that cover a function, as a table below its details. Empty if the caller may not read them.
pub(super) async fn section(client: &Client, function: &str) -> Result<String, Failure> {
    let rows = match client.function_grants(function).await {
        Err(error) if matches!(error.status(), Some(403 | 404)) => Vec::new(),
        rows => rows.doing(format_args!("list the grants of function `{function}`"))?,
    };
    Ok(if rows.is_empty() { String::new() } else { format!("\n\nGrants:\n{}", table(&rows)) })
}

fn table(rows: &[AccountGrant]) -> Table {
    let mut table = Table::new(&["ACCOUNT", "FUNCTION", "ACTIONS"]);
    for grant in rows {
        let actions: Vec<&str> = grant.actions.iter().copied().map(action_name).collect();
        table.row([grant.account.clone(), grant.pattern.clone(), actions.join(", ")]);
    }
    table
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum ActionName {
    Invoke,
    /// Create, change and delete functions, and read their logs
    Manage,
}

pub(super) async fn grant(context: &Context, arguments: GrantArguments) -> Result<(), Failure> {
    let GrantArguments { account, function, action } = arguments;
    let doing = format!("grant account `{account}` function `{function}`");
    let grant = context.client.extend_grant(&account, &function, &actions(&action)).await.changing(doing)?;
    let covering = context.client.function_grants(&function).await;
    if covering.is_ok_and(|all| !all.iter().any(|it| it.account == account && it.pattern == function)) {
        return Err(Failure::failed(format!(
            "the grant of `{account}` is still for an earlier function with the name `{function}`\n  to give one for the present \
             function, run `muster revoke {account} {function}` first"
        )));
    }
    warn_if_missing(context, &function).await;
    context.output.show(&grant, || table(&[AccountGrant::new(account, grant.clone())]).to_string())
}

pub(super) fn actions(names: &[ActionName]) -> Vec<Action> {
    let action = |name: &ActionName| match name {
        ActionName::Invoke => Action::Invoke,
        ActionName::Manage => Action::Manage,
    };
    names.iter().map(action).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Replaces the grant for a pattern.
pub(super) async fn put(
    context: &Context,
    account: &str,
    pattern: &str,
    action: &[ActionName],
) -> Result<Grant, Failure> {
    let result = context.client.put_grant(account, pattern, &actions(action)).await;
    result.changing(format_args!("grant account `{account}` function `{pattern}`"))
}

/// Warns if there is no function with this name yet. A pattern may be meant for later functions.
pub(super) async fn warn_if_missing(context: &Context, function: &str) {
    if function.contains('*') {
        return;
    }
    // Best effort: the grant has already succeeded.
    let Ok(functions) = context.client.functions().await else { return };
    let names = || functions.iter().map(|known| known.name.as_str());
    if names().all(|name| name != function) {
        let meant = closest(function, names()).map(|meant| format!("; did you mean `{meant}`?"));
        note(&format!("warning: there is no function `{function}` yet{}", meant.unwrap_or_default()));
    }
}

pub(super) async fn revoke(context: &Context, arguments: RevokeArguments) -> Result<(), Failure> {
    let RevokeArguments { account, function } = arguments;
    let result = context.client.delete_grant(&account, &function).await;
    result.changing(format_args!("revoke function `{function}` from account `{account}`"))?;
    note(&format!("function `{function}` revoked from account `{account}`"));
    warn_if_still_granted(&context.client, &account, &function).await;
    Ok(())
}

/// Best effort: the grant is removed already.
async fn warn_if_still_granted(client: &Client, account: &str, function: &str) {
    let (Ok(grants), Ok(Function { owner, .. })) =
        tokio::join!(client.function_grants(function), client.function(function))
    else {
        return;
    };
    if let Some(grant) = grants.iter().find(|grant| grant.account == account) {
        return note(&format!("warning: its grant on `{}` still covers `{function}`", grant.pattern));
    }
    let holders = grants.iter().map(|grant| grant.account.as_str()).take(HOLDERS_CHECKED_MAX);
    for team in [owner.as_str()].into_iter().chain(holders) {
        if client
            .members(team)
            .await
            .is_ok_and(|members| members.iter().any(|member| member.account == account))
        {
            return note(&format!("warning: `{account}` can still use `{function}` as a member of `{team}`"));
        }
    }
}

pub(super) fn action_name(action: Action) -> &'static str {
    match action {
        Action::Invoke => "invoke",
        Action::Manage => "manage",
    }
}
