//! `muster keys`: list, create, rotate and revoke API keys.

use std::time::Duration;

use clap::Subcommand;
use muster_client::List;
use muster_client::api::{CreateKey, Key};
use serde::Serialize;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::grants::{self, ActionName};
use super::human::{duration, moment, moment_or_none, parse_duration};
use super::output::{Table, note};
use super::paging::Paging;
use super::{completion, nouns};

/// List, create, rotate and revoke API keys
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// List an account's keys. Their secrets are not shown
    List {
        /// The account [default: all that you may see]
        #[arg(add = completion::accounts())]
        account: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a key, but not its secret
    Show {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
        /// The id of the key, as `muster keys list` shows it
        id: String,
    },
    /// Create a key and print it. It cannot be shown again: `muster keys create alice > alice.key`
    Create {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
        /// How long the key is valid, such as 30d [default: until it is revoked]
        #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
        expires: Option<Duration>,
        /// What the key is for, such as "build server"
        #[arg(long)]
        name: Option<String>,
        /// Create a signing key for AWS clients, and print it as lines of ~/.aws/credentials
        #[arg(long)]
        signing: bool,
        /// Limit the key to the functions that match this pattern, such as shop or 'shop-*'. Can be repeated
        #[arg(long, value_delimiter = ',', value_name = "PATTERN")]
        only: Vec<String>,
        /// Limit the key to these actions on functions [default: with --only, both]
        #[arg(long, value_enum, value_delimiter = ',')]
        actions: Vec<ActionName>,
    },
    /// Replace a key by a new one and print it. The old key still works for a while: `muster keys rotate ci ID > ci.key`
    Rotate {
        /// The account
        account: String,
        /// The id of the key, as `muster keys list` shows it
        id: String,
        /// How long the old key still works, such as 7d
        #[arg(long, value_parser = parse_duration, default_value = "1d", value_name = "DURATION")]
        overlap: Duration,
    },
    /// Revoke a key. When the command returns, every node refuses it
    #[command(visible_alias = "delete")]
    Revoke {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
        /// The id of the key, as `muster keys list` shows it
        id: String,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::List { account: None, paging: Paging::default() }) {
        Command::List { account: None, paging } => {
            let accounts = paging.read(client, List::accounts()).await.doing("list keys")?;
            let all = accounts
                .iter()
                .flat_map(|account| account.keys.iter().map(|key| Row { account: &account.name, key }));
            let rows: Vec<Row<'_>> = all.collect();
            output.list(&rows, "keys", || table(rows.iter().map(|row| (row.account, row.key))))
        }
        Command::Show { account, id } => {
            let what = format!("key {id} of account `{account}`");
            let all = client.keys(&account).await.doing(format_args!("show {what}"))?;
            let key = nouns::find(all, &what, |key| key.id == id)?;
            output.show(&key, || table([(account.as_str(), &key)]).only_row())
        }
        Command::List { account: Some(account), paging } => {
            let keys = paging
                .read(client, List::keys(&account))
                .await
                .doing(format_args!("list the keys of account `{account}`"))?;
            output.list(&keys, &format!("keys of account `{account}`"), || {
                table(keys.iter().map(|key| ("", key)))
            })
        }
        Command::Create { account, expires, name, signing, only, actions } => {
            let actions = grants::actions(&actions);
            let create = CreateKey { expires_in_ms: expires.map(millis), name, signing, only, actions };
            let created = client.create_key(&account, &create).await;
            let created = created.changing(format_args!("create a key for account `{account}`"))?;
            let until = created
                .expires_at
                .as_deref()
                .map_or("no expiry".into(), |at| format!("expires {}", moment(at)));
            note(&format!(
                "key {} of account `{account}` created, {until}; it cannot be shown again",
                created.id
            ));
            output.show(&created, || {
                if signing {
                    format!("aws_access_key_id = {}\naws_secret_access_key = {}", created.id, created.key)
                } else {
                    created.key.clone()
                }
            })
        }
        Command::Rotate { account, id, overlap } => {
            let created = client.rotate_key(&account, &id, Some(millis(overlap))).await;
            let created = created.changing(format_args!("rotate key {id} of account `{account}`"))?;
            note(&format!(
                "key {} of account `{account}` replaces key {id}, which expires in {}; it cannot be shown again",
                created.id,
                duration(millis(overlap))
            ));
            output.show(&created, || created.key.clone())
        }
        Command::Revoke { account, id } => {
            let revoked = client.revoke_key(&account, &id).await;
            revoked.changing(format_args!("revoke key {id} of account `{account}`"))?;
            note(&format!("key {id} of account `{account}` revoked"));
            Ok(())
        }
    }
}

#[derive(Serialize)]
struct Row<'a> {
    account: &'a str,
    #[serde(flatten)]
    key: &'a Key,
}

fn table<'a>(keys: impl IntoIterator<Item = (&'a str, &'a Key)>) -> Table {
    let mut table = Table::new(&["ACCOUNT", "ID", "NAME", "ONLY", "CREATED", "EXPIRES", "USED"]);
    for (account, key) in keys {
        table.row([
            account.to_owned(),
            key.id.clone(),
            key.name.clone().unwrap_or_default(),
            limits(key),
            moment(&key.created_at),
            moment_or_none(key.expires_at.as_ref()),
            moment_or_none(key.last_used_at.as_ref()),
        ]);
    }
    table.omit_if_empty("ACCOUNT");
    table.omit_if_empty("ONLY");
    table
}

fn limits(key: &Key) -> String {
    let actions: Vec<_> = key.actions.iter().copied().map(grants::action_name).collect();
    if actions.is_empty() {
        String::new()
    } else {
        format!("{} ({})", key.only.join(", "), actions.join(", "))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
