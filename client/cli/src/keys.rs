//! `muster keys`: list, create, rotate and revoke API keys.

use std::time::Duration;

use clap::Subcommand;
use muster_client::List;
use muster_client::api::{CreateKey, Key};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{duration, moment, moment_or_none, parse_duration};
use super::output::{Table, note};
use super::paging::Paging;

/// List, create, rotate and revoke API keys
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List an account's keys. Their secrets are not shown
    List {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
        #[command(flatten)]
        paging: Paging,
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
    match arguments.command {
        Command::List { account, paging } => {
            let keys = paging
                .read(client, List::keys(&account))
                .await
                .doing(format_args!("list the keys of account `{account}`"))?;
            output.list(&keys, &format!("keys of account `{account}`"), || table(&keys))
        }
        Command::Create { account, expires, name, signing } => {
            let create = CreateKey { expires_in_ms: expires.map(millis), name, signing };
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
            output.show(&created, || match signing {
                true => {
                    format!("aws_access_key_id = {}\naws_secret_access_key = {}", created.id, created.key)
                }
                false => created.key.clone(),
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

fn table(keys: &[Key]) -> Table {
    let mut table = Table::new(&["ID", "NAME", "CREATED", "EXPIRES", "USED"]);
    for key in keys {
        table.row([
            key.id.clone(),
            key.name.clone().unwrap_or_default(),
            moment(&key.created_at),
            moment_or_none(key.expires_at.as_ref()),
            moment_or_none(key.last_used_at.as_ref()),
        ]);
    }
    table
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
