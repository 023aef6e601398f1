//! What runs and scenarios do with all hosts together.

use std::collections::BTreeMap;
use std::{panic, thread};

use muster_consensus::Member;
use muster_core::Command;
use muster_core::ids::{ClusterId, NodeId};
use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

use crate::admin::root_key;
use crate::host::Host;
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
        while consensus.propose_all(commands.clone()).await.is_err() {}
    });
}

/// Runs the network and each host for the millisecond that ends at `now_ms`, and checks the host right after its turn.
pub(crate) fn tick(
    hosts: &mut [Host],
    network: &Network,
    now_ms: u64,
    mut check: impl FnMut(&Host) -> Result<(), String>,
) -> Result<(), String> {
    let at = |id: u64| &hosts[usize::try_from(id - 1).expect("few hosts")];
    let mut arrived = network.advance(now_ms, |id| at(id).services().is_some(), |id| at(id).is_held(now_ms));
    for host in hosts {
        let requests = arrived.extract_if(.., |request| request.to == host.id).collect();
        host.tick(now_ms, requests);
        check(host)?;
    }
    PANIC.lock().clone().map_or(Ok(()), Err)
}

/// What each node knows, for a failure message.
pub(crate) fn describe(hosts: &[Host]) -> String {
    let mut lines = String::new();
    for host in hosts {
        let Some(services) = host.services() else {
            lines += &format!("\n  node {}: not there", host.id);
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
