//! A fault of some voters that nobody repairs, and what must hold while it lasts:
//!
//! * If the other voters are a majority, each of them writes and admits callers within [`SERVES_WITHIN_MS`], keeps doing so without
//!   repeated elections, and serves invocations.
//! * A status is healthy only if writes and invocations work.
//!
//! [`crate::checks`] sees to it that the replicas which serve agree. Afterwards the cluster must have all its voters again.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::Method;
use muster_chaos::chaos::rng::Rng;
use muster_node::services::Services;
use muster_storage::Memory;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::sleep;

use super::{ASK_PAUSE, CONVERGED_LIMIT_MS, World};
use crate::admin::{ask, root_key};
use crate::host::Host;
use crate::hosts;
use crate::network::links;
use crate::workload::{WITNESS, Workload, call, witness, write_large};

const SERVES_WITHIN_MS: u64 = 5_000;
/// A node that rebuilds itself changes the members, and voters then begin anew to compare themselves with a faulty leader.
const REBUILD_DELAY_MS: u64 = 2_000;
/// By this time the status knows of the fault, and the instances that cannot be reached are replaced.
const NOTICED_WITHIN_MS: u64 = 10_000;
/// The time for a status, a write or a cold start in a cluster that works.
const REQUEST_MS: u64 = 3_000;
/// With slow links or disks, all these times are this many times longer.
const SLOW_FACTOR: u64 = 3;
/// The share of seeds in which a majority has faults, in percent.
const MAJORITY_SEEDS: u64 = 15;
/// The mean time between two random operations.
const STEP_EVERY_MS: u64 = 250;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    LinkMatrix,
    RefusedConnections,
    LostLargePackets,
    FrozenDisk,
    FullDisk,
    RolledBackDisk,
    WipedDisk,
}

/// With their weights.
const KEEPING_DATA: [(u64, Fault); 5] = [
    (3, Fault::LinkMatrix),
    (1, Fault::RefusedConnections),
    (1, Fault::LostLargePackets),
    (1, Fault::FrozenDisk),
    (1, Fault::FullDisk),
];
const LOSING_DATA: [(u64, Fault); 2] = [(2, Fault::RolledBackDisk), (1, Fault::WipedDisk)];

/// The hosts on which a task has succeeded so far.
type Successes = Arc<Mutex<BTreeSet<u64>>>;

impl World {
    /// `old_disks` has an earlier copy of each host's disk.
    pub(super) fn endure_lasting_fault(
        &mut self,
        rng: &mut Rng,
        workload: &mut Workload,
        old_disks: &[Memory],
    ) -> Result<(), String> {
        self.await_all_voters()?;
        let created = self.on_each(&[1], |services| async move {
            hosts::commit(&services.consensus, vec![witness()]).await;
            true
        });
        self.until(CONVERGED_LIMIT_MS, "the witness runs", |world| {
            !created.lock().is_empty() && world.has_converged()
        })?;

        let mut voters = hosts::voters(&self.hosts);
        rng.shuffle(&mut voters);
        if rng.chance(70) {
            voters.sort_by_key(|voter| !self.host(*voter).leads());
        }
        let spare = (voters.len() - 1) / 2;
        let keeps_majority = !rng.chance(MAJORITY_SEEDS);
        let (victims, healthy) = voters.split_at(if keeps_majority { spare } else { spare + 1 });
        let losing_data: &[_] = if keeps_majority { &LOSING_DATA } else { &[] };
        let faults = [&KEEPING_DATA, losing_data].concat();
        for victim in victims {
            self.inflict(*victim, rng.weighted(&faults), rng, old_disks);
        }
        let endured = if keeps_majority {
            self.prove_majority_serves(healthy, workload, rng)
        } else {
            self.work(NOTICED_WITHIN_MS, healthy, workload, rng, |_| Ok(()))
        };
        let endured = endured.and_then(|()| self.prove_status_is_true());
        endured.map_err(|what| format!("while a fault lasts, {what}\n  {}", self.network.describe()))?;

        self.network.repair();
        for host in &self.hosts {
            host.disk.set_frozen(false);
            host.disk.set_full(false);
        }
        self.await_all_voters()
    }

    fn inflict(&mut self, victim: u64, fault: Fault, rng: &mut Rng, old_disks: &[Memory]) {
        self.lasting.push((victim, fault));
        let its_links = links(self.hosts.len() as u64).filter(|(from, to)| *from == victim || *to == victim);
        let host = &mut self.hosts[hosts::index(victim)];
        let network = &self.network;
        match fault {
            Fault::LinkMatrix => network.break_some(its_links, rng),
            Fault::RefusedConnections => its_links
                .filter(|(_, to)| *to == victim)
                .for_each(|(from, to)| network.refuse_connections(from, to)),
            Fault::LostLargePackets => its_links.for_each(|(from, to)| network.lose_large_packets(from, to)),
            Fault::FrozenDisk => host.disk.set_frozen(true),
            Fault::FullDisk => {
                host.is_supervised = true;
                host.disk.set_full(true);
            }
            Fault::RolledBackDisk | Fault::WipedDisk => {
                let old = &old_disks[hosts::index(victim)];
                host.crash(self.now_ms);
                self.checks.forget(victim);
                host.replace_disk(if matches!(fault, Fault::WipedDisk) { old.blank() } else { old.copy() });
                host.start(self.now_ms);
            }
        }
    }

    fn prove_majority_serves(
        &mut self,
        majority: &[u64],
        workload: &mut Workload,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let written = self.on_each(majority, |services| async {
            write_large(services).await;
            true
        });
        self.work(SERVES_WITHIN_MS, majority, workload, rng, |_| Ok(()))?;
        let is_rebuilt =
            |(_, fault): &(u64, Fault)| matches!(fault, Fault::RolledBackDisk | Fault::WipedDisk);
        let delay =
            if self.lasting.len() > 1 && self.lasting.iter().any(is_rebuilt) { REBUILD_DELAY_MS } else { 0 };
        self.until(delay, &format!("the majority {majority:?} has written in time"), |_| {
            written.lock().len() == majority.len()
        })?;
        let term = |world: &World| {
            world
                .host(majority[0])
                .services()
                .map(|services| services.consensus.role().borrow().vote.leader_id.term)
        };
        // A second victim may be noticed later, or come back, and so cause one more transfer.
        let term_max = term(self).map(|term| term + 1);
        self.work(NOTICED_WITHIN_MS - SERVES_WITHIN_MS, majority, workload, rng, |world| {
            match majority.iter().find(|id| world.host(**id).admits_by(world.now_ms).is_none()) {
                Some(id) => Err(format!("node {id} of the healthy majority admits no callers")),
                None if term(world) > term_max => Err("the leader keeps changing".to_owned()),
                None => Ok(()),
            }
        })?;
        let served = self.write_and_invoke(majority);
        self.until(
            self.stretched(REQUEST_MS),
            &format!("the majority {majority:?} writes and invokes"),
            |_| served.lock().len() == majority.len(),
        )
    }

    fn prove_status_is_true(&mut self) -> Result<(), String> {
        let all: Vec<u64> = self.hosts.iter().map(|host| host.id).collect();
        let claims = self.on_each(&all, |services| async move {
            ask(&services, &root_key().1, Method::GET, "/v1/cluster", Value::Null).await.1["healthy"] == true
        });
        let served = self.write_and_invoke(&all);
        let end_ms = self.now_ms + self.stretched(REQUEST_MS);
        while served.lock().is_empty() && self.now_ms < end_ms {
            self.tick()?;
        }
        let claims = claims.lock().clone();
        if served.lock().is_empty() && !claims.is_empty() {
            return Err(format!(
                "the status is healthy on {claims:?}, but no node writes and invokes{}",
                hosts::describe(&self.hosts)
            ));
        }
        Ok(())
    }

    fn await_all_voters(&mut self) -> Result<(), String> {
        let count = self.hosts.len().min(self.hosts[0].config.raft.voters_max);
        self.until(CONVERGED_LIMIT_MS, "all hosts serve, and the votes are given", |world| {
            let serves = |host: &Host| !host.is_tampered && host.admits_by(world.now_ms).is_some();
            world.hosts.iter().all(serves) && hosts::agree_on_voters(&world.hosts, count)
        })
    }

    /// Lets time pass with random operations through these hosts, and checks each millisecond.
    pub(super) fn work(
        &mut self,
        span_ms: u64,
        through: &[u64],
        workload: &mut Workload,
        rng: &mut Rng,
        check: impl Fn(&World) -> Result<(), String>,
    ) -> Result<(), String> {
        for _ in 0..self.stretched(span_ms) {
            if rng.below(STEP_EVERY_MS) == 0 {
                workload.step(self.host(*rng.pick(through)));
            }
            self.tick()?;
            check(self).map_err(|what| what + &hosts::describe(&self.hosts))?;
        }
        Ok(())
    }

    fn write_and_invoke(&self, through: &[u64]) -> Successes {
        self.on_each(through, |services| {
            let history = self.history.clone();
            async move {
                write_large(services.clone()).await;
                while !call(services.clone(), history.clone(), WITNESS, 5).await {
                    sleep(ASK_PAUSE).await;
                }
                true
            }
        })
    }

    /// Starts a task on each of these hosts that runs.
    pub(super) fn on_each<F>(&self, ids: &[u64], task: impl Fn(Services) -> F) -> Successes
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let successes = Successes::default();
        for &id in ids {
            let Some(services) = self.host(id).services() else { continue };
            let task = task(services.clone());
            let successes = Arc::clone(&successes);
            self.host(id).spawn(async move {
                if task.await {
                    successes.lock().insert(id);
                }
            });
        }
        successes
    }

    fn stretched(&self, span_ms: u64) -> u64 {
        if self.slowness.is_some() { span_ms * SLOW_FACTOR } else { span_ms }
    }

    fn host(&self, id: u64) -> &Host {
        &self.hosts[hosts::index(id)]
    }
}
