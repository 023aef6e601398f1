//! `muster nodes`: list and drain nodes.

use std::time::{Duration, Instant};

use clap::Subcommand;
use muster_client::List;
use muster_client::api::Node;

use super::cluster::status::warnings;
use super::cluster::{RemoveArguments, remove};
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{cores, memory, moment};
use super::nouns;
use super::output::{Table, note};
use super::paging::Paging;

/// How long `--wait` waits for instances that are not replaced, unless `--timeout` is given. Running work has no such limit.
const MOVED_WITHIN: Duration = Duration::from_secs(120);
/// After this time, `--wait` says what it waits for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(10);
/// Between two checks of a node that is being drained.
const POLL: Duration = Duration::from_millis(500);

/// List nodes with their capacity and reserved resources, or drain one
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Subcommand)]
enum Command {
    /// List nodes
    List(Paging),
    /// Show a node
    Show {
        /// The id of the node
        id: u64,
    },
    /// Remove a node permanently, as `muster cluster remove` does
    Delete(RemoveArguments),
    /// Move a node's instances to other nodes, and give it no new instances or async invocations
    Drain {
        /// The id of the node
        id: u64,
        /// Wait until its requests and async invocations have ended and no instance is left; if some cannot move, say why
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
    match arguments.command.unwrap_or(Command::List(arguments.paging)) {
        Command::List(paging) => {
            // The warning comes at once, while the list may wait for a quorum.
            let status = async {
                let cluster = client.cluster().await.ok();
                cluster.iter().flat_map(warnings).for_each(|warning| note(&warning));
                Ok(cluster)
            };
            let (mut nodes, cluster) =
                tokio::try_join!(paging.read(client, List::nodes()), status).doing("list nodes")?;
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
        Command::Show { id } => {
            let (mut nodes, cluster) =
                tokio::try_join!(client.nodes(), client.cluster()).doing(format_args!("show node {id}"))?;
            cluster.mark_silent(&mut nodes);
            let nodes = [nouns::find(nodes, &format!("node {id}"), |node| node.id == id)?];
            output.show(&nodes[0], || table(&nodes).only_row()).inspect(|()| note_limitations(&nodes))
        }
        Command::Delete(arguments) => remove(context, arguments).await,
        Command::Drain { id, wait } => {
            client.drain_node(id).await.changing(format_args!("drain node {id}"))?;
            note(&format!("node {id} is being drained: `muster nodes` shows how many instances are left"));
            if wait { wait_until_empty(context, id).await } else { Ok(()) }
        }
        Command::Undrain { id } => {
            client.undrain_node(id).await.changing(format_args!("undrain node {id}"))?;
            note(&format!("node {id} accepts instances again whenever it is up"));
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
    let began = Instant::now();
    let mut is_explained = false;
    loop {
        let nodes = context.client.nodes().await.doing("list nodes")?;
        let Some(node) =
            nodes.iter().find(|node| node.id == id && node.instances + node.async_invocations > 0)
        else {
            note(&format!("no instances are left on node {id}"));
            return super::volumes::wait_until_closed(&context.client, id).await;
        };
        let left = match (node.instances, node.async_invocations) {
            (instances, 0) => format!("{instances} instances"),
            (instances, calls) => format!("{instances} instances and {calls} async invocations"),
        };
        let is_finishing = node.instances == node.draining_instances && node.condition == "draining";
        let within = context.timeout.or((!is_finishing).then_some(MOVED_WITHIN));
        if let Some(within) = within.filter(|within| began.elapsed() >= *within) {
            let waited = within.as_secs();
            return Err(Failure::failed(format!(
                "node {id} still has {left} after {waited} s: {}",
                node.reason
            )));
        }
        if began.elapsed() >= EXPLAIN_AFTER && !std::mem::replace(&mut is_explained, true) {
            let why = if is_finishing {
                "running work may take until its `timeout_ms`, and streams an hour longer"
            } else {
                node.reason.as_str()
            };
            note(&format!("waiting for {left} on node {id}: {why}"));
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
        "SLEEP",
        "WHY",
    ]);
    for node in nodes {
        let reserved = node.reserved;
        let capacity = node.capacity;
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
            node.sleep.clone().unwrap_or_default(),
            // Without a problem, the reason says nothing new.
            if node.condition == "ready" { String::new() } else { node.reason.clone() },
        ]);
    }
    table.omit_if_empty("SLEEP");
    table
}
