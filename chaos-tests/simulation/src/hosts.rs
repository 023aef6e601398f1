//! What runs and scenarios do with all hosts together.

use std::collections::BTreeMap;
use std::{panic, thread};

use muster_consensus::Member;
use muster_core::Command;
use muster_core::accounts::KeyHash;
use muster_core::ids::{ClusterId, NodeId, StoreId, TokenId};
use muster_core::members::{self, Addresses};
use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

use crate::admin::root_key;
use crate::host::{Host, recover};
use crate::network::{Network, address};
use crate::system;

/// The first panic of a task, which its runtime would hide.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// Runs the one simulation of this process, with the seed's randomness. `MUSTER_LOG` filters the nodes' logs.
pub(crate) fn simulate<T: Send + 'static>(seed: u64, simulation: impl FnOnce() -> T + Send + 'static) -> T {
    let filter = EnvFilter::try_from_env("MUSTER_LOG").unwrap_or_else(|_| EnvFilter::new("off"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false).init();
    panic::set_hook(Box::new(|info| {
        eprintln!("{info}");
        PANIC.lock().get_or_insert_with(|| format!("a panic: {info}"));
    }));
    // In a new thread, because the standard library chooses the keys of a thread's hash maps only once, and they must depend on
    // the seed.
    let thread = thread::spawn(move || {
        system::take_over(seed);
        simulation()
    });
    thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
}

/// Begins to create a cluster of these running hosts, with `commands` in its first proposal.
pub(crate) fn bootstrap(founders: &[Host], mut commands: Vec<Command>) {
    let member = |host: &Host| (NodeId(host.id), Member { http: address(host.id), peer: address(host.id) });
    let members: BTreeMap<NodeId, Member> = founders.iter().map(member).collect();
    let consensus = founders[0].services().expect("the node has started").consensus.clone();
    let (key, _, hash) = root_key();
    commands.insert(0, Command::Bootstrap { cluster: ClusterId(1), key, hash });
    founders[0].spawn(async move {
        consensus.initialize(members).await.expect("a pristine node can begin a cluster");
        commit(&consensus, commands).await;
    });
}

/// Repeats a proposal until it has a result.
pub(crate) async fn commit(consensus: &muster_consensus::Consensus, commands: Vec<Command>) {
    // Below it, a proposal fails without waiting.
    consensus.reach_floor().await;
    while consensus.propose_all(commands.clone()).await.is_err() {}
}

/// Join tokens for the nodes with these ids, and their use.
pub(crate) fn enrollments(founders: u64, joiners: &[u64]) -> Vec<Command> {
    let hash = KeyHash::of("a simulated token");
    let tokens = joiners.iter().map(|id| members::Command::CreateToken {
        token: TokenId(*id),
        hash,
        // Long, because clocks jump by hours.
        expires_in: members::TOKEN_LIFETIME_MAX,
        above: NodeId(founders),
        replaces: None,
    });
    let uses = joiners.iter().map(|id| members::Command::Enroll {
        token: TokenId(*id),
        hash,
        store: StoreId(*id),
        addresses: Addresses { http: address(*id), peer: address(*id) },
    });
    tokens.chain(uses).map(Command::Members).collect()
}

/// Runs the network and each host for the millisecond that ends at `now_ms`, and checks the host right after its turn.
pub(crate) fn tick(
    hosts: &mut [Host],
    network: &Network,
    now_ms: u64,
    mut check: impl FnMut(&Host) -> Result<(), String>,
) -> Result<(), String> {
    recover(hosts, now_ms);
    let at = |id: u64| &hosts[index(id)];
    let mut arrived = network.advance(now_ms, |id| at(id).services().is_some(), |id| at(id).is_held(now_ms));
    for host in hosts {
        let requests = arrived.extract_if(.., |request| request.to == host.id).collect();
        host.tick(now_ms, requests);
        check(host)?;
    }
    PANIC.lock().clone().map_or(Ok(()), Err)
}

/// The ids of the voters, by the node that has applied most. During a change, these are the old and the new ones.
pub(crate) fn voters(hosts: &[Host]) -> Vec<u64> {
    let newest = hosts
        .iter()
        .filter_map(Host::services)
        .max_by_key(|services| services.consensus.state().applied_index());
    let members = newest.into_iter().flat_map(|services| services.consensus.status().members);
    members.filter(|(_, member)| member.voter).map(|(node, _)| node.0).collect()
}

/// Whether all nodes run and have applied a membership with `count` voters, all of which are present nodes.
pub(crate) fn agree_on_voters(hosts: &[Host], count: usize) -> bool {
    let is_present = |voter: &NodeId| hosts.iter().any(|host| host.node == voter.0);
    hosts.iter().all(|host| {
        let Some(services) = host.services() else { return false };
        let raft = services.consensus.log_metrics();
        let sets = raft.membership_config.membership().get_joint_config();
        *raft.membership_config.log_id() <= raft.last_applied
            && matches!(&sets[..], [voters] if voters.len() == count && voters.iter().all(is_present))
    })
}

/// The position of a host in the list of all.
pub(crate) fn index(host: u64) -> usize {
    usize::try_from(host - 1).expect("few hosts")
}

/// What each node knows, for a failure message.
pub(crate) fn describe(hosts: &[Host]) -> String {
    let mut lines = String::new();
    for host in hosts {
        let Some(services) = host.services() else {
            lines += &format!("\n  node {}: not there, exits {:?}", host.id, host.exits);
            continue;
        };
        let published = services.consensus.state();
        let phases: Vec<String> = published
            .state
            .instances
            .live()
            .map(|(id, i)| format!("{id} {} v{} {} on {}", i.function, i.version, i.phase, i.node))
            .collect();
        lines += &format!(
            "\n  node {}: leader {:?}, applied {}, runs {:?}, instances {phases:?}",
            host.id,
            services.consensus.leader().map(|(id, _)| id.0),
            published.applied_index(),
            host.containers.alive(),
        );
    }
    lines
}
