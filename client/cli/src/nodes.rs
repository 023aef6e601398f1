//! `muster nodes`: list and drain nodes.

use std::time::{Duration, Instant};

use clap::Subcommand;
use muster_client::api::Node;

use super::cluster::status::{ask, warnings};
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{cores, memory, moment};
use super::output::{Table, note};

/// How long `--wait` waits, unless `--timeout` is given. Requests may take a minute to finish.
const DRAINED_WITHIN: Duration = Duration::from_secs(120);
/// Between two checks of a node that is being drained.
const POLL: Duration = Duration::from_millis(500);

/// List nodes with their capacity and reserved resources, or drain one
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Move a node's instances to other nodes and place no new ones there
    Drain {
        /// The id of the node
        id: u64,
        /// Wait until no instance is left; if some remain, say why
        #[arg(long)]
        wait: bool,
    },
    /// Allow new instances on a node again
    Undrain {
        /// The id of the node
        id: u64,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command {
        None => {
            // The warning comes at once, while the list may wait for a quorum.
            let status = async {
                let cluster = ask(client, context).await.ok();
                cluster.iter().flat_map(warnings).for_each(|warning| note(&warning));
                Ok(cluster)
            };
            let (mut nodes, cluster) = tokio::try_join!(client.nodes(), status).doing("list nodes")?;
            // A status from before the quorum came back would be older than the list.
            let cluster = match cluster {
                Some(cluster) if !cluster.has_quorum() => client.cluster().await.ok(),
                cluster => cluster,
            };
            if let Some(cluster) = cluster {
                cluster.mark_silent(&mut nodes);
            }
            output.list(&nodes, "nodes", || table(&nodes)).inspect(|()| note_limitations(&nodes))
        }
        Some(Command::Drain { id, wait }) => {
            client.drain_node(id).await.changing(format_args!("drain node {id}"))?;
            note(&format!("node {id} is being drained: `muster nodes` shows how many instances are left"));
            if wait { wait_until_empty(context, id).await } else { Ok(()) }
        }
        Some(Command::Undrain { id }) => {
            client.undrain_node(id).await.changing(format_args!("undrain node {id}"))?;
            note(&format!("node {id} accepts instances again"));
            Ok(())
        }
    }
}

/// Says which protections the nodes' hosts do not allow.
pub(super) fn note_limitations(nodes: &[Node]) {
    for node in nodes {
        if let Some(limitations) = node.labels.get(muster_client::api::LIMITATIONS_LABEL) {
            note(&format!("warning: node {}: {limitations}", node.id));
        }
    }
}

async fn wait_until_empty(context: &Context, id: u64) -> Result<(), Failure> {
    let (began, within) = (Instant::now(), context.timeout.unwrap_or(DRAINED_WITHIN));
    loop {
        let nodes = context.client.nodes().await.doing("list nodes")?;
        let Some(node) = nodes.iter().find(|node| node.id == id && node.instances > 0) else {
            note(&format!("no instances are left on node {id}"));
            return Ok(());
        };
        if began.elapsed() >= within {
            let (left, waited) = (node.instances, within.as_secs());
            let why = format!("node {id} still has {left} instances after {waited} s: {}", node.reason);
            return Err(Failure::failed(why));
        }
        tokio::time::sleep(POLL).await;
    }
}

fn table(nodes: &[Node]) -> Table {
    let mut table = Table::new(&[
        ">ID",
        "ADDRESS",
        "CONDITION",
        "?SINCE",
        ">INSTANCES",
        ">MEMORY",
        "?>CORES",
        "?ENGINES",
        "?VERSION",
        "WHY",
    ]);
    for node in nodes {
        let (reserved, capacity) = (node.reserved, node.capacity);
        let reservable = capacity.cpu_millis.saturating_mul(node.cpu_overcommit.into());
        table.row([
            node.id.to_string(),
            node.address.clone(),
            node.condition.clone(),
            moment(&node.changed_at),
            node.instances.to_string(),
            format!("{} of {}", memory(reserved.memory_mb), memory(capacity.memory_mb)),
            format!("{} of {}", cores(reserved.cpu_millis), cores(reservable)),
            node.engines.join(", "),
            node.version.clone(),
            // Without a problem, the reason says nothing new.
            if node.condition == "ready" { String::new() } else { node.reason.clone() },
        ]);
    }
    table
}
