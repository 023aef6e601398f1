//! `muster cluster`: show and change the cluster's members.

mod rotate;
pub(super) mod status;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use jiff::civil::Date;
use jiff::tz::TimeZone;
use muster_client::api::{CreateToken, CreatedToken};

use super::backup;
use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{moment, parse_duration};
use super::output::note;
use super::private::SecretFile;

/// How long to wait for a removal, unless `--timeout` is given. The removal continues after that.
const REMOVED_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Show the cluster's status, add and remove nodes, and write backups
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

impl Arguments {
    /// The backup file to verify, if that is the command. It needs no cluster.
    pub(super) fn backup_to_verify(&self) -> Option<&PathBuf> {
        match &self.command {
            Command::Backup(arguments) => arguments.verify.as_ref(),
            _ => None,
        }
    }
}

#[derive(Subcommand)]
enum Command {
    /// Show the problems, the leader and the members; the exit code is 1 if the cluster is unhealthy
    #[command(alias = "show")]
    Status {
        /// Also exit with 1 for a problem that the cluster works around, such as one node that is down
        #[arg(long)]
        strict: bool,
    },
    /// Write a backup of the cluster's whole state, its packages and the bodies of async invocations, or verify a backup file
    ///
    /// The cluster keeps serving meanwhile. `muster-node restore` creates a new cluster from a backup. A backup
    /// contains hashes of API keys and the environment variables of functions, so protect it like these.
    Backup(backup::Arguments),
    /// Create a token for a new node and print the configuration that it needs
    Join(JoinTokenArguments),
    /// Create a token for a new node and print only the token: `muster cluster token > join.token`
    Token(JoinTokenArguments),
    /// Remove a node permanently, after its instances were moved to other nodes
    Remove(RemoveArguments),
    /// Create a token for a new node that replaces a lost one
    Replace {
        /// The id of the lost node
        id: u64,
        #[command(flatten)]
        joining: JoinTokenArguments,
    },
    /// Start the schedules, async invocations and other work that `muster-node restore --paused` holds
    ///
    /// With `--date`, it instead confirms the hosts' date after a long outage, as the problem `clock_behind` asks. Whatever was
    /// due until that date then expires or runs, and past months close. This cannot be undone.
    Resume {
        /// Today's date, such as 2026-11-23. The cluster refuses it if its hosts have another
        #[arg(long, value_name = "DATE")]
        date: Option<Date>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Dismiss the warning that the cluster has continued from old copies of its data
    Dismiss,
    /// Replace the peer secret or the key for secrets while the cluster serves
    ///
    /// Save a node's `secrets.key_file` afterwards, because later backups need the new key. If this command is interrupted,
    /// the cluster completes the rotation by itself.
    Rotate {
        /// What to replace. A new peer secret comes with a new key for secrets
        #[arg(value_name = "WHAT")]
        what: rotate::Key,
    },
    /// Transfer the leadership to another node, for example before you stop the leader
    Transfer {
        /// The new leader [default: any voter that has caught up]
        #[arg(long, value_name = "ID")]
        to: Option<u64>,
    },
}

#[derive(Args)]
pub(super) struct RemoveArguments {
    /// The node's id
    id: u64,
    /// Remove it immediately, without moving anything: for a node that is dead
    #[arg(long)]
    force: bool,
    /// Do not wait until the removal is complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
struct JoinTokenArguments {
    /// How long the token is valid, such as 1h [default: 10m]
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    expires: Option<Duration>,
    /// Write the token to this new file, readable only by you, instead of printing it
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command {
        Command::Status { strict } => status::run(context, strict).await,
        Command::Backup(arguments) => backup::run(context, arguments).await,
        Command::Token(joining) => {
            let created = token(context, &joining, None).await?;
            match &joining.token_file {
                Some(_) => Ok(()),
                None => output.show(&created, || created.token.clone()),
            }
        }
        Command::Join(joining) => join(context, &joining, None).await,
        Command::Replace { id, joining } => {
            join(context, &joining, Some(id)).await?;
            note(&format!("node {id} will be removed as soon as the new node has caught up"));
            Ok(())
        }
        Command::Remove(arguments) => remove(context, arguments).await,
        Command::Resume { date: Some(date), confirmation } => {
            confirm_date(context, date, &confirmation).await
        }
        Command::Resume { date: None, .. } => {
            client.resume().await.changing("resume the cluster")?;
            note("the cluster runs schedules, async invocations and callbacks");
            Ok(())
        }
        Command::Dismiss => {
            client.dismiss_revert().await.changing("dismiss the warning")?;
            note("the cluster shows no warning about old copies of its data");
            Ok(())
        }
        Command::Rotate { what } => rotate::run(context, what).await,
        Command::Transfer { to } => {
            let leader = client.transfer_leadership(to).await.changing("transfer the leadership")?;
            note(&format!("node {leader} is the leader"));
            Ok(())
        }
    }
}

/// This machine's date in UTC.
pub(super) fn today() -> Date {
    jiff::Timestamp::now().to_zoned_datetime(TimeZone::UTC).date()
}

async fn confirm_date(context: &Context, date: Date, confirmation: &Confirmation) -> Result<(), Failure> {
    let today = today();
    // Time zones account for one day.
    if date.duration_since(today).as_hours().abs() > 24 {
        note(&format!(
            "warning: this machine's date is {today}, and the cluster's clock can never be set back"
        ));
        confirmation.ask(&format!("confirm that today is {date}"))?;
    }
    context.client.confirm_date(&date.to_string()).await.changing("confirm the date")?;
    note("the cluster's clock agrees with that of its hosts");
    Ok(())
}

pub(super) async fn remove(context: &Context, arguments: RemoveArguments) -> Result<(), Failure> {
    let RemoveArguments { id, force, no_wait, confirmation } = arguments;
    let lost =
        if force { ", and lose its unreported usage and the unsaved writes to its volumes" } else { "" };
    confirmation.require(&format!("remove node {id} permanently{lost}"))?;
    context.client.remove_node(id, force).await.changing(format_args!("remove node {id}"))?;
    if no_wait {
        note(&format!("node {id} is being removed: `muster cluster status` shows the progress"));
        return Ok(());
    }
    wait_until_removed(context, id).await
}

async fn token(
    context: &Context,
    joining: &JoinTokenArguments,
    replaces: Option<u64>,
) -> Result<CreatedToken, Failure> {
    // First, because a token that nobody can use holds back the next cluster version until it expires.
    let file = joining.token_file.as_deref().map(SecretFile::create).transpose()?;
    let expires_in_ms = joining.expires.map(|e| u64::try_from(e.as_millis()).unwrap_or(u64::MAX));
    let created = context.client.create_join_token(&CreateToken { expires_in_ms, replaces }).await;
    let created = created.changing("create a token")?;
    if let Some(file) = file {
        file.write(&created.token)?;
    }
    note(&format!(
        "created a token for node {}, valid for one use until {} ({}); it is not shown again",
        created.node_id,
        created.expires_at,
        moment(&created.expires_at)
    ));
    Ok(created)
}

async fn join(context: &Context, joining: &JoinTokenArguments, replaces: Option<u64>) -> Result<(), Failure> {
    let created = token(context, joining, replaces).await?;
    context.output.show(&created, || {
        let addresses: Vec<String> = created.addresses.iter().map(|address| format!("{address:?}")).collect();
        let (file, then) = match &joining.token_file {
            Some(file) => (file.display().to_string(), "copy it to the new node".to_owned()),
            None => ("/etc/muster/join.token".to_owned(), format!("its content:\n#   {}", created.token)),
        };
        format!(
            "# In the new node's configuration, without `node_id` and `[bootstrap]`:\n[join]\n\
             addresses = [{}]\ntoken_file = \"{file}\"  # mode 0600; {then}",
            addresses.join(", ")
        )
    })
}

async fn wait_until_removed(context: &Context, id: u64) -> Result<(), Failure> {
    let within = context.timeout.unwrap_or(REMOVED_WITHIN);
    let began = Instant::now();
    loop {
        let cluster = context.client.cluster().await.doing("check whether the node is removed")?;
        if cluster.nodes.iter().all(|node| node.id != id) {
            note(&format!("node {id} is removed"));
            return Ok(());
        }
        if began.elapsed() >= within {
            return Err(Failure::failed(format!(
                "node {id} is still being removed after {} s: `muster instances` shows what still runs there, and \
                 `--force` removes it as it is",
                within.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
