//! `muster members`: who may act as an account.

use clap::{Subcommand, ValueEnum};
use muster_client::Client;
use muster_client::api::{Member, MemberRole};

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment;
use super::output::{Table, note};
use super::{completion, nouns};

/// List, add and remove the members of a team, who act as it with --as
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// List the members of a team
    List {
        /// The team [default: that of --as; without it, your own memberships]
        #[arg(add = completion::accounts())]
        team: Option<String>,
    },
    /// Show a member
    Show(Pair),
    /// Add a member, or change its role
    Add {
        #[command(flatten)]
        pair: Pair,
        /// What the member may do as the team [default: developer, or the role that it has]
        #[arg(long, value_enum)]
        role: Option<RoleName>,
    },
    /// Remove a member. When the command returns, every node refuses it, and the keys that it has made for the team
    #[command(visible_alias = "delete")]
    Remove(Pair),
}

#[derive(clap::Args)]
struct Pair {
    /// The team, which is an account
    #[arg(add = completion::accounts())]
    team: String,
    /// The member's own account
    #[arg(add = completion::accounts())]
    account: String,
}

#[derive(Clone, Copy, ValueEnum)]
enum RoleName {
    /// Invokes functions, and reads their state, logs and usage
    Viewer,
    /// Also changes functions, secrets and volumes
    Developer,
    /// Also changes members, keys, grants and notifications
    Manager,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    // Only for notes and defaults. The change itself says why it is refused.
    let present = async |Pair { team, account }: &Pair| match client.members(team).await {
        Err(error) if matches!(error.status(), Some(403 | 404)) => Ok(None),
        listed => Ok::<_, Failure>(
            listed.doing("list the members")?.into_iter().find(|known| known.account == *account),
        ),
    };
    match arguments.command.unwrap_or(Command::List { team: None }) {
        Command::List { team } => {
            let members = match team.or_else(|| context.acting.clone()) {
                Some(team) => {
                    client.members(&team).await.doing(format_args!("list the members of `{team}`"))?
                }
                None => client.caller().await.doing("list your teams")?.teams,
            };
            output.list(&members, "memberships", || table(&members))
        }
        Command::Show(Pair { team, account }) => {
            let what = format!("member `{account}` of `{team}`");
            let all = client.members(&team).await.doing(format_args!("show {what}"))?;
            let member = nouns::find(all, &what, |member| member.account == account)?;
            output.show(&member, || table(std::slice::from_ref(&member)).only_row())
        }
        Command::Add { pair, role } => {
            let before = present(&pair).await?;
            let Pair { team, account } = &pair;
            let role =
                role.map(MemberRole::from).or(before.as_ref().map(|known| known.role)).unwrap_or_default();
            let added = client.put_member(team, account, role).await;
            let member = added.changing(format_args!("add `{account}` to `{team}`"))?;
            note(&format!("`{account}` is a {role} of `{team}`, and acts as it with `muster --as {team}`"));
            if role < MemberRole::Manager {
                before.iter().for_each(note_revoked);
            }
            output.show(&member, || table(std::slice::from_ref(&member)).to_string())
        }
        Command::Remove(pair) => {
            let before = present(&pair).await?;
            let Pair { team, account } = &pair;
            let members = client.members(team).await.unwrap_or_default();
            // A manager who removes itself could not read it afterwards.
            let receiver = notification_url(context, team).await;
            client
                .remove_member(team, account)
                .await
                .changing(format_args!("remove `{account}` from `{team}`"))?;
            note(&format!("`{account}` is no longer a member of `{team}`"));
            before.iter().for_each(note_revoked);
            let managers = members.iter().filter(|known| known.role == MemberRole::Manager);
            if managers.map(|known| &known.account).eq([account]) {
                note(&format!("warning: `{team}` has no manager now. An admin can add one"));
            }
            let grants = client.grants().await.unwrap_or_default();
            let functions = client.functions().await.unwrap_or_default();
            let is_teams = |name: &str| functions.iter().any(|it| it.name == name && it.owner == *team);
            for kept in grants.iter().filter(|it| it.account == *account && is_teams(&it.pattern)) {
                note(&format!(
                    "warning: an admin has granted it `{0}`, which stays: run `muster revoke {account} {0}`",
                    kept.pattern
                ));
            }
            if let Some(url) = receiver {
                note(&format!(
                    "the notifications of `{team}` still go to {url}: if `{account}` receives them, run `muster notify set URL --as {team}`"
                ));
            }
            if before.is_some_and(|known| known.from_provider) {
                note(
                    "warning: the next sign-in restores this membership, unless you also change the groups at the identity provider",
                );
            }
            Ok(())
        }
    }
}

/// `None` also if the caller may not read it.
async fn notification_url(context: &Context, team: &str) -> Option<String> {
    let key = context.key.clone()?.acting_as(team).ok()?;
    let client = Client::with_options(&context.urls, Some(key), context.options.clone()).ok()?;
    Some(client.notifications().await.ok()?.url)
}

fn note_revoked(Member { team, account, keys, .. }: &Member) {
    if !keys.is_empty() {
        note(&format!("revoked the keys of `{team}` that `{account}` had made: {}", keys.join(", ")));
    }
}

fn table(members: &[Member]) -> Table {
    let mut table = Table::new(&["TEAM", "MEMBER", "ROLE", "SINCE", "SOURCE", "KEYS"]);
    for Member { team, account, role, since, from_provider, keys, .. } in members {
        let source = if *from_provider { "provider" } else { "" };
        table.row([
            team.clone(),
            account.clone(),
            role.to_string(),
            moment(since),
            source.to_owned(),
            keys.join(", "),
        ]);
    }
    table.omit_if_empty("SOURCE");
    table.omit_if_empty("KEYS");
    table
}

impl From<RoleName> for MemberRole {
    fn from(name: RoleName) -> MemberRole {
        match name {
            RoleName::Viewer => MemberRole::Viewer,
            RoleName::Developer => MemberRole::Developer,
            RoleName::Manager => MemberRole::Manager,
        }
    }
}
