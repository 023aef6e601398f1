//! `muster service`: set, list and delete services.

use clap::Subcommand;
use muster_client::List;
use muster_client::api::{Service, SetService};

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::{Table, note};
use super::paging::Paging;

/// Name the databases and other servers that functions may reach
#[derive(clap::Args)]
#[command(
    after_help = "A function with `services = [\"db\"]` connects to db.internal, at the service's port."
)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Create or change a service
    Set {
        /// The name of the service: 1 to 63 of a-z, 0-9 and `-`
        name: String,
        /// The address of a TCP server. A loopback address means the host of each instance
        #[arg(value_name = "HOST:PORT")]
        address: String,
        /// An account whose functions may use it, besides admins. Can be repeated, and replaces the present accounts
        #[arg(long = "account", value_name = "NAME")]
        accounts: Vec<String>,
        /// Let only the functions of admins use it
        #[arg(long, conflicts_with = "accounts")]
        admins_only: bool,
    },
    /// Let the functions of one more account use a service
    Allow {
        /// The name of the service
        name: String,
        /// The account
        #[arg(add = super::completion::accounts())]
        account: String,
    },
    /// List the services
    List(Paging),
    /// Show a service
    Show {
        /// The name of the service
        name: String,
    },
    /// Delete a service. Instances lose their connections to it
    Delete {
        /// The name of the service
        name: String,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::List(Paging::default())) {
        Command::Set { name, address, mut accounts, admins_only } => {
            let before = match client.service(&name).await {
                Err(error) if error.status() == Some(404) => Vec::new(),
                found => found.doing(format_args!("look up service `{name}`"))?.accounts,
            };
            if accounts.is_empty() && !admins_only {
                accounts.clone_from(&before);
            }
            let set = client.set_service(&name, &SetService { address, accounts }).await;
            let service = set.changing(format_args!("set service `{name}`"))?;
            for lost in before.iter().filter(|account| !service.accounts.contains(account)) {
                note(&format!(
                    "warning: `{lost}` may no longer use it: `muster service allow {name} {lost}` undoes that"
                ));
            }
            note(&format!("functions with `services = [\"{name}\"]` reach it as {name}.internal"));
            output.show(&service, || table(std::slice::from_ref(&service)).to_string())
        }
        Command::Allow { name, account } => {
            let Service { address, mut accounts, .. } =
                client.service(&name).await.doing(format_args!("look up service `{name}`"))?;
            accounts.retain(|known| *known != account);
            accounts.push(account);
            let set = client.set_service(&name, &SetService { address, accounts }).await;
            let service = set.changing(format_args!("set service `{name}`"))?;
            output.show(&service, || table(std::slice::from_ref(&service)).to_string())
        }
        Command::List(paging) => {
            let services = paging.read(client, List::services()).await.doing("list the services")?;
            output.list(&services, "services", || table(&services))
        }
        Command::Show { name } => {
            let service = client.service(&name).await.doing(format_args!("show service `{name}`"))?;
            output.show(&service, || table(std::slice::from_ref(&service)).only_row())
        }
        Command::Delete { name } => {
            client.delete_service(&name).await.changing(format_args!("delete service `{name}`"))?;
            note(&format!("service `{name}` deleted"));
            Ok(())
        }
    }
}

fn table(services: &[Service]) -> Table {
    let mut table = Table::new(&["NAME", "ADDRESS", "ACCOUNTS"]);
    for service in services {
        table.row([service.name.clone(), service.address.clone(), service.accounts.join(", ")]);
    }
    table
}
