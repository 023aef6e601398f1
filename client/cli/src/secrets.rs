//! `muster secret`: set, list and delete secrets.

mod import;
mod namesakes;

use std::io::{self, IsTerminal, Read};

use clap::Subcommand;
use muster_client::api::Secret;
use muster_client::{Client, List};

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment;
use super::nouns;
use super::output::{Table, note};
use super::paging::Paging;
use super::ticket::patiently;

/// The cluster accepts 64 KiB. More is read so that the cluster can reject the value with its own message.
const VALUE_MAX: u64 = 128 * 1024;

/// Set, list and delete secrets, which functions get as files or variables
#[derive(clap::Args)]
#[command(after_help = "A function with `secrets = [\"db-password\"]` finds the value in the file
db-password, in the directory that MUSTER_SECRETS_DIR names. With
`secret_env = { PASSWORD = \"db-password\" }`, it is in the variable PASSWORD.")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Read a value from standard input and store it, byte by byte. Running instances are replaced
    Set {
        /// The name of the secret: 1 to 64 of A-Z, a-z, 0-9, `-`, `_` and `.`, starting with a letter or digit
        name: String,
        /// Replace the generated password of a database, once you have changed it there
        #[arg(long)]
        force: bool,
    },
    /// Store each variable of a `.env` file as a secret of the same name, and print the `secret_env` for them
    Import(import::Arguments),
    /// List your secrets. Their values are never shown
    List(Paging),
    /// Show when a secret was changed and which functions use it, but not its value
    Show {
        /// The name of the secret
        name: String,
    },
    /// Delete a secret
    Delete {
        /// The name of the secret
        name: String,
        /// Delete it even if functions use it. They cannot start new instances then
        #[arg(long)]
        force: bool,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::List(Paging::default())) {
        Command::Set { name, force } => {
            let value = read()?;
            namesakes::check(context, &[&name]).await?;
            set(client, &name, &value, force).await
        }
        Command::Import(arguments) => import::run(context, arguments).await,
        Command::List(paging) => {
            let secrets =
                paging.read(client, List::secrets()).await.doing(format_args!("list the secrets"))?;
            output.list(&secrets, "secrets", || table(&secrets))
        }
        Command::Show { name } => {
            let what = format!("secret `{name}`");
            let all = client.secrets().await.doing(format_args!("show {what}"))?;
            let secret = nouns::find(all, &what, |secret| secret.name == name)?;
            output.show(&secret, || table(std::slice::from_ref(&secret)).only_row())
        }
        Command::Delete { name, force } => {
            let deleted = client.delete_secret(&name, force).await;
            deleted.changing(format_args!("delete secret `{name}`"))?;
            note(&format!("secret `{name}` deleted"));
            Ok(())
        }
    }
}

async fn set(client: &Client, name: &str, value: &[u8], force: bool) -> Result<(), Failure> {
    let set = if force {
        patiently(|| client.force_secret(name, value.to_vec())).await
    } else {
        patiently(|| client.set_secret(name, value.to_vec())).await
    };
    let (is_new, secret) = set.changing(format_args!("set secret `{name}`"))?;
    let users = match secret.functions.as_slice() {
        [] => String::new(),
        functions => format!("; new instances of {} get it", functions.join(", ")),
    };
    note(&format!("secret `{name}` {}{users}", if is_new { "created" } else { "replaced" }));
    Ok(())
}

/// Arguments would be visible to other users of this machine, so values come from standard input alone.
fn read() -> Result<Vec<u8>, Failure> {
    let stdin = io::stdin();
    if stdin.is_terminal() {
        let usage = "give the value on standard input: muster secret set NAME < FILE";
        return Err(Failure::Usage(usage.to_owned()));
    }
    let mut value = Vec::new();
    let read = stdin.lock().take(VALUE_MAX).read_to_end(&mut value);
    read.map_err(|error| Failure::failed(format!("cannot read the value from standard input: {error}")))?;
    if let Some(encoding) = muster_files::text::marked_encoding(&value) {
        note(&format!("warning: the value is {encoding}, and the function gets exactly these bytes"));
    } else if value.ends_with(b"\r\n") {
        note(
            "warning: the value ends with a Windows line end (CRLF), and the function gets exactly these bytes",
        );
    }
    Ok(value)
}

fn table(secrets: &[Secret]) -> Table {
    let mut table = Table::new(&["NAME", "CREATED", "CHANGED", "FUNCTIONS"]);
    for secret in secrets {
        let functions = secret.functions.join(", ");
        table.row([secret.name.clone(), moment(&secret.created_at), moment(&secret.changed_at), functions]);
    }
    table
}
