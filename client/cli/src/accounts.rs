//! `muster accounts`: list and manage accounts.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};
use muster_client::api::{Account, CreateKey, Grant, Role};
use muster_client::{Client, Error, List};

use super::completion;
use super::consent::Consent;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::grants::{self, ActionName, action_name};
use super::human::moment;
use super::links::{self, LinkArguments};
use super::output::{Table, note};
use super::paging::Paging;
use super::private::SecretFile;

/// List and manage accounts
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Clone, Copy, ValueEnum)]
enum RoleName {
    /// Uses what it was granted, and manages its own functions
    User,
    /// Does everything
    Admin,
    /// Runs the cluster: nodes, members and backups
    Operator,
    /// Like a user, and creates functions with any free name
    Developer,
    /// Only invokes functions
    Invoker,
    /// Reads usage and statements of all accounts, and manages plans
    Billing,
    /// Reads everything but secrets, and changes nothing
    Auditor,
}

#[derive(Subcommand)]
enum Command {
    /// List accounts
    List(Paging),
    /// Show an account with its keys and grants
    Show {
        /// The account's name
        #[arg(add = completion::accounts())]
        name: String,
    },
    /// Create an account. To be used, it needs a key or a link: see --key-file and `muster accounts link`
    ///
    /// With --key-file and a file that does not exist yet, a key for the account is created, too, and written to that
    /// file, readable only by you.
    Create(CreateArguments),
    /// Change an account's role, and pin it, so that single sign-on does not change it
    Role {
        /// The account's name
        #[arg(add = completion::accounts())]
        name: String,
        /// Its new role
        role: RoleName,
    },
    /// Let single sign-on choose an account's role again, from its next sign-in on
    Unpin {
        /// The account's name
        #[arg(add = completion::accounts())]
        name: String,
    },
    /// Let a person sign in to an account through single sign-on
    ///
    /// The account keeps its keys, grants and memberships, and a role that an admin has chosen. If it was linked to another subject, that person is
    /// signed out.
    Link(LinkArguments),
    /// Remove an account's link, and sign its person out
    Unlink {
        /// The account's name
        #[arg(add = completion::accounts())]
        name: String,
    },
    /// List who signs in to which account
    Links,
    /// Delete an account with its keys and grants
    Delete {
        /// The account's name
        #[arg(add = completion::accounts())]
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(clap::Args)]
struct CreateArguments {
    /// The new account's name
    name: String,
    /// What the account may do besides what it is granted
    #[arg(long, value_enum, default_value = "user")]
    role: RoleName,
    /// The same as `--role admin`
    #[arg(long, conflicts_with = "role")]
    admin: bool,
    /// Let it use the functions with this name or pattern, such as 'team-*'. Can be repeated
    #[arg(long, value_name = "FUNCTION", add = completion::functions())]
    grant: Vec<String>,
    /// What it may do with them
    #[arg(long, value_enum, value_delimiter = ',', default_value = "invoke")]
    action: Vec<ActionName>,
    #[arg(skip)]
    new_key_file: Option<PathBuf>,
}

impl Arguments {
    /// For `create`, `--key-file` with a new file is where to write the key of the new account. With an existing file it
    /// is the caller's key, as for all commands.
    pub(super) fn take_key_file(&mut self, key_file: &mut Option<PathBuf>) {
        if let Some(Command::Create(creation)) = &mut self.command {
            creation.new_key_file = key_file.take_if(|file| !file.exists());
            if let Some(file) = key_file {
                note(&format!("{} exists, so it is read as your own key", file.display()));
            }
        }
    }
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::List(arguments.paging)) {
        Command::List(paging) => {
            let accounts = paging.read(client, List::accounts()).await.doing("list accounts")?;
            output.list(&accounts, "accounts", || table(&accounts))
        }
        Command::Show { name } => {
            let found = client.account(&name).await.doing(format_args!("show account `{name}`"))?;
            output.show(&found, || details(&found))
        }
        Command::Create(creation) => create(context, &creation).await,
        Command::Role { name, role } => {
            let changed = client.set_role(&name, role.into()).await;
            let account = changed.changing(format_args!("change the role of account `{name}`"))?;
            output.show(&account, || details(&account))
        }
        Command::Unpin { name } => links::unpin(context, &name).await,
        Command::Link(arguments) => links::link(context, arguments).await,
        Command::Unlink { name } => links::unlink(context, &name).await,
        Command::Links => links::list(context).await,
        Command::Delete { name, consent } => {
            consent.confirmation.require(&format!("delete account `{name}` with its keys and grants"))?;
            let deleted = consent.send(client, async |client| client.delete_account(&name).await).await;
            deleted.changing(format_args!("delete account `{name}`"))?;
            note(&format!("account `{name}` deleted"));
            Ok(())
        }
    }
}

/// The account with this name, or all that the caller may see.
pub(super) async fn one_or_all(client: &Client, name: Option<&str>) -> Result<Vec<Account>, Error> {
    match name {
        Some(name) => Ok(vec![client.account(name).await?]),
        None => client.accounts().await,
    }
}

async fn create(context: &Context, creation: &CreateArguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let CreateArguments { name, role, admin, grant, action, new_key_file } = creation;
    // First, so that no key is lost because its file cannot be written.
    let file = new_key_file.as_deref().map(SecretFile::create).transpose()?;
    let role = if *admin { Role::Admin } else { (*role).into() };
    client.create_account(name, role).await.changing(format_args!("create account `{name}`"))?;
    for pattern in grant {
        grants::put(context, name, pattern, action).await?;
        grants::warn_if_missing(context, pattern).await;
    }
    match file {
        Some(file) => {
            let created = client.create_key(name, &CreateKey::default()).await;
            let shown =
                file.write(&created.changing(format_args!("create a key for account `{name}`"))?.key)?;
            note(&format!("account `{name}` created; its key is in {}", shown.display()));
        }
        None => {
            note(&format!("account `{name}` created; create a key for it with `muster keys create {name}`"))
        }
    }
    let account = client.account(name).await.doing(format_args!("show account `{name}`"))?;
    output.show(&account, || table(std::slice::from_ref(&account)).to_string())
}

fn table(accounts: &[Account]) -> Table {
    let mut table = Table::new(&["NAME", "ROLE", ">KEYS", "GRANTS", "CREATED"]);
    for account in accounts {
        table.row([
            account.name.clone(),
            account.role.to_string(),
            account.keys.len().to_string(),
            list(&account.grants),
            moment(&account.created_at),
        ]);
    }
    table
}

fn details(account: &Account) -> String {
    let Account { scheduled_plans: scheduled, link, .. } = account;
    let later: Vec<_> = scheduled.iter().map(|later| format!("{} from {}", later.plan, later.from)).collect();
    let key_ids: Vec<&str> = account.keys.iter().map(|key| key.id.as_str()).collect();
    Table::of_fields(&[
        ("Name", account.name.clone()),
        ("Role", account.role.to_string()),
        ("Plan", account.plan.clone()),
        ("Scheduled", later.join(", ")),
        ("Created", moment(&account.created_at)),
        ("Linked to", link.as_ref().map(links::describe).unwrap_or_default()),
        ("Keys", key_ids.join(", ")),
        ("Grants", list(&account.grants)),
    ])
}

fn list(grants: &[Grant]) -> String {
    let one = |grant: &Grant| {
        let actions: Vec<&str> = grant.actions.iter().copied().map(action_name).collect();
        format!("{} ({})", grant.pattern, actions.join(", "))
    };
    grants.iter().map(one).collect::<Vec<_>>().join(", ")
}

impl From<RoleName> for Role {
    fn from(name: RoleName) -> Role {
        match name {
            RoleName::User => Role::User,
            RoleName::Admin => Role::Admin,
            RoleName::Operator => Role::Operator,
            RoleName::Developer => Role::Developer,
            RoleName::Invoker => Role::Invoker,
            RoleName::Billing => Role::Billing,
            RoleName::Auditor => Role::Auditor,
        }
    }
}
