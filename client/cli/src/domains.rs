//! `muster domains`: host names, their routes and their certificates.

use muster_client::List;
use muster_client::api::Domain;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment_or_none;
use super::output::{Table, note};
use super::paging::Paging;

/// List host names with their routes and certificates
#[derive(clap::Args)]
#[command(after_help = "A function gets a host name with `[[routes]]` in its file.")]
pub(super) struct Arguments {
    #[command(flatten)]
    paging: Paging,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let domains =
        arguments.paging.read(&context.client, List::domains()).await.doing("list the host names")?;
    context.output.list(&domains, "host names", || table(&domains))?;
    for Domain { host, problem, next_order_at, .. } in &domains {
        if let Some(problem) = problem {
            note(&format!("{host}: {problem}. Next attempt: {}", moment_or_none(next_order_at.as_ref())));
        }
    }
    Ok(())
}

fn table(domains: &[Domain]) -> Table {
    let mut table = Table::new(&["HOST", "PATH", "FUNCTION", "CERTIFICATE EXPIRES"]);
    for Domain { host, routes, expires_at, .. } in domains {
        for (path, function) in routes.clone().into_iter().chain(routes.is_empty().then(Default::default)) {
            table.row([host.clone(), path, function, moment_or_none(expires_at.as_ref())]);
        }
    }
    table
}
