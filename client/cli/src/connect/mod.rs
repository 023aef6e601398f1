//! `muster connect`: deploy, list and delete connectors, which are functions that send a broker's messages to another.
//!
//! [`source`] parses a broker's URL, [`connector`] checks the settings, [`project`] makes a function of them and the code in
//! `runtime/connectors`, and [`status`] asks running connectors for their state.

mod connector;
mod project;
mod source;
mod status;

use std::time::Duration;

use clap::Subcommand;
use muster_client::api::Function;
use tokio::time::{Instant, sleep};

pub(super) use connector::{Connector, FILE};
pub(super) use project::is_connector;

use super::confirm::Confirmation;
use super::consent::Consent;
use super::context::Context;
use super::deployment::Owners;
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::{completion, up};
use connector::{Settings, own_secret};

/// How long the command waits for the new instance to take over from the earlier one.
const HANDOVER_LIMIT: Duration = Duration::from_secs(30);
const HANDOVER_PAUSE: Duration = Duration::from_millis(200);

const HELP: &str = "Examples:
  muster connect orders-feed --from 'mqtt://broker.internal:1883/orders/#' --to orders
  muster connect list

Sources:
  mqtt://HOST:PORT/TOPIC    nats://HOST:PORT/SUBJECT   redis://HOST:PORT/STREAM
  amqp://HOST:PORT/QUEUE    kafka://HOST:PORT/TOPIC
For TLS, add +tls to the scheme. A host NAME.internal is the service NAME. Separate several hosts with commas.

Options in the URL:
  ?order=none         run messages concurrently, even if they have the same key
  ?start=newest       skip the messages that the broker already has
  ?cloudevents=pass   deliver a publisher's own CloudEvent with its attributes";

/// Send the messages of a broker to a function
///
/// Deploys a connector, or changes the one with this name. Each message becomes an event, and is acknowledged to the broker
/// once the cluster has stored it. What the function cannot run soon waits in the broker.
/// This machine needs pip or uv, and the nodes need Python.
#[derive(clap::Args)]
#[command(after_help = HELP, subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The name of the connector, which is a function
    #[arg(required = true)]
    name: Option<String>,
    /// The broker and its topic, subject, stream or queue. A password in it is moved to the secret NAME.password
    #[arg(long, value_name = "URL", required = true)]
    from: Option<String>,
    /// The function that gets the messages, or FUNCTION:ALIAS
    #[arg(long, value_name = "FUNCTION", required = true, add = completion::functions())]
    to: Option<String>,
    /// The secret with the password of the URL's user, or with a NATS token
    #[arg(long, value_name = "SECRET")]
    password_secret: Option<String>,
    /// The secret with the certificates of the broker's CA, in PEM. Turns TLS on
    #[arg(long, value_name = "SECRET")]
    ca_secret: Option<String>,
    /// The secret with a client certificate and its key, in PEM. Turns TLS on
    #[arg(long, value_name = "SECRET")]
    cert_secret: Option<String>,
    /// Another service that it may reach, such as a second Kafka broker. Can be repeated
    #[arg(long = "service", value_name = "NAME")]
    services: Vec<String>,
    /// A label that its node must have. Can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    placement: Vec<(String, String)>,
    /// Its memory in MiB; 256 unless given
    #[arg(long, value_name = "MIB")]
    memory_mb: Option<u32>,
    #[command(flatten)]
    owners: Owners,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Subcommand)]
enum Command {
    /// List the connectors, with their state and lag
    List,
    /// Show a connector's state, lag and counters
    Show {
        /// The connector
        #[arg(add = completion::functions())]
        name: String,
    },
    /// Delete a connector. The broker keeps its position
    #[command(alias = "remove")]
    Delete {
        /// The connector
        #[arg(add = completion::functions())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { command, name, from, to, password_secret, ca_secret, cert_secret, .. } = arguments;
    match (command, name, from, to) {
        (Some(Command::List), None, None, None) => status::list(context).await,
        (Some(Command::Show { name }), None, None, None) => {
            status::ask(context, find(context, &name).await?).await.show(context)
        }
        (Some(Command::Delete { name, confirmation }), None, None, None) => {
            delete(context, &name, &confirmation).await
        }
        (None, Some(name), Some(from), Some(to)) => {
            let settings = Settings {
                name: None,
                from,
                to,
                password_secret,
                ca_secret,
                cert_secret,
                services: arguments.services,
                placement: arguments.placement.into_iter().collect(),
                memory_mb: arguments.memory_mb,
            };
            let connector = Connector::new(name, settings).map_err(Failure::Usage)?;
            deploy(context, &connector, &arguments.owners, &arguments.consent).await
        }
        _ => {
            Err(Failure::Usage("`list`, `show` and `delete` take no NAME before them, --from or --to".into()))
        }
    }
}

async fn deploy(
    context: &Context,
    connector: &Connector,
    owners: &Owners,
    consent: &Consent,
) -> Result<(), Failure> {
    let client = &context.client;
    let name = connector.name();
    let target = connector.target();
    // The likely mistakes are found before a library is installed or a secret is stored.
    match client.function(name).await {
        Ok(function) if !is_connector(&function.spec) => return Err(no_connector(name)),
        Err(error) if error.status() == Some(404) => {}
        found => drop(found.doing(format_args!("look up connector `{name}`"))?),
    }
    match client.function(target).await {
        // Invoking needs less permission than reading.
        Err(error) if error.status() == Some(403) => {}
        found => drop(found.doing(format_args!("look up function `{target}`"))?),
    }
    if let Some(alias) = &connector.alias {
        match client.alias(target, alias).await {
            Err(error) if error.status() == Some(403) => {}
            found => drop(found.doing(format_args!("look up alias `{target}:{alias}`"))?),
        }
    }
    let password = connector.source.password.clone().map(|password| (own_secret(name), password.into()));
    let project = connector.write_project()?;
    up::deploy(context, project.path(), owners, consent, password).await?;
    let status = after_handover(context, name).await?;
    status.check()?;
    if let Some(messages) = connector.source.serial_messages() {
        note(&format!(
            "{messages} run one at a time: if their order does not matter, add `?order=none` to the URL"
        ));
    }
    if connector.source.broker.scheme == "mqtt" {
        note(
            "a backlog waits in the broker, which drops what exceeds its limit (Mosquitto: `max_queued_messages`)",
        );
    }
    status.show(context)
}

async fn after_handover(context: &Context, name: &str) -> Result<status::Status, Failure> {
    let deadline = Instant::now() + HANDOVER_LIMIT;
    loop {
        let function = find(context, name).await?;
        // Otherwise the earlier instance may be the one that reports.
        let is_alone = function.instances.ready <= 1;
        let status = status::ask(context, function).await;
        if is_alone && !status.is_starting() || Instant::now() > deadline {
            return Ok(status);
        }
        sleep(HANDOVER_PAUSE).await;
    }
}

async fn delete(context: &Context, name: &str, confirmation: &Confirmation) -> Result<(), Failure> {
    let client = &context.client;
    let secret = own_secret(name);
    find(context, name).await?;
    confirmation.ask(&format!("delete connector `{name}`"))?;
    // The caller's secret with this name is another one if the connector belongs to another account.
    let secrets = client.secrets().await.doing("list the secrets")?;
    let has_own_secret = secrets.iter().any(|own| own.name == secret && own.functions == [name]);
    client.delete_function(name, true).await.changing(format_args!("delete connector `{name}`"))?;
    note(&format!("connector `{name}` deleted"));
    if has_own_secret {
        client.delete_secret(&secret, false).await.changing(format_args!("delete secret `{secret}`"))?;
        note(&format!("secret `{secret}` deleted"));
    }
    Ok(())
}

async fn find(context: &Context, name: &str) -> Result<Function, Failure> {
    let function = context.client.function(name).await.doing(format_args!("look up connector `{name}`"))?;
    if is_connector(&function.spec) { Ok(function) } else { Err(no_connector(name)) }
}

fn no_connector(name: &str) -> Failure {
    Failure::failed(format!("`{name}` is a function, but not a connector"))
}

fn label(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}
