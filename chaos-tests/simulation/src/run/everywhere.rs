//! A fault of all hosts at once, and what must hold:
//!
//! * After a reboot, every instance that fits becomes ready, at the first attempt and about as soon as the CPU allows.
//! * While all disks stall, every node admits callers. Afterwards the leader and the instances are the same.
//! * If all disks but the leader's return to earlier times, the cluster continues without a loss.

use muster_chaos::chaos::rng::Rng;
use muster_core::ids::NodeId;
use muster_core::instances::Phase;
use muster_core::nodes::{Condition, Node};

use super::{ALIVE_LIMIT_MS, CONVERGED_LIMIT_MS, World};
use crate::host::Host;
use crate::hosts;
use crate::workload::{Workload, expensive, write_large};

const EXPENSIVE_PER_HOST: u64 = 6;
const START_CPU_MS: u64 = 500;
/// For an election, the registrations, and the engines.
const REBOOT_MS: u64 = 5_000;
const STALL_MS: u64 = 7_000;

impl World {
    pub(super) fn endure_fault_of_all(
        &mut self,
        seed: u64,
        rng: &mut Rng,
        workload: &mut Workload,
    ) -> Result<(), String> {
        let (name, endured) = match seed % 3 {
            0 => ("reboot", self.reboot_all()),
            1 => ("stall", self.stall_all(rng, workload)),
            _ => ("revert", self.revert_all(rng)),
        };
        endured.map_err(|what| format!("in a {name} of all hosts, {what}"))
    }

    fn reboot_all(&mut self) -> Result<(), String> {
        let names: Vec<String> =
            (0..EXPENSIVE_PER_HOST * self.hosts.len() as u64).map(|n| format!("heavy{n}")).collect();
        let commands: Vec<_> = names.iter().map(|name| expensive(name, START_CPU_MS)).collect();
        let deployed = self.on_each(&[1], |services| {
            let commands = commands.clone();
            async move {
                hosts::commit(&services.consensus, commands).await;
                true
            }
        });
        self.until(ALIVE_LIMIT_MS, "the functions are deployed", |_| !deployed.lock().is_empty())?;
        for host in &mut self.hosts {
            host.config.capacity.cpu_millis = Some(1_000);
            host.config.capacity.cpu_overcommit = 64;
            host.power_off(self.now_ms);
            self.checks.forget(host.id);
            host.start(self.now_ms);
        }
        let began_ms = self.now_ms;
        self.until(ALIVE_LIMIT_MS, "node 1 serves", |world| {
            world.hosts[0].admits_by(world.now_ms).is_some()
        })?;
        self.until(CONVERGED_LIMIT_MS, "every instance that fits becomes ready", World::has_converged)?;
        let state = self.hosts[0].services().ok_or("a node is not there")?.consensus.cluster_state();
        let heavy = || {
            state
                .instances
                .iter()
                .filter(|(_, instance)| names.iter().any(|name| name == instance.function.as_str()))
        };
        if let Some((id, failed)) = heavy().find(|(_, instance)| instance.phase == Phase::Failed) {
            return Err(format!("{id} has failed to start: {:?}", failed.reason));
        }
        let ready_on = |host: &Host| {
            heavy().filter(|(_, it)| it.node == NodeId(host.node) && it.phase == Phase::Ready).count()
        };
        let cpu_ms = self.hosts.iter().map(ready_on).max().unwrap_or(0) as u64 * START_CPU_MS;
        let took_ms = self.now_ms - began_ms;
        // Slow links and disks delay each step of the launches of the other functions, too.
        if self.slowness.is_none() && took_ms > REBOOT_MS + cpu_ms * 13 / 10 {
            return Err(format!("starts with {cpu_ms} ms of CPU time on one core have taken {took_ms} ms"));
        }
        Ok(())
    }

    fn stall_all(&mut self, rng: &mut Rng, workload: &mut Workload) -> Result<(), String> {
        let all: Vec<u64> = self.hosts.iter().map(|host| host.id).collect();
        self.until(CONVERGED_LIMIT_MS, "all nodes have returned from the previous fault", |world| {
            let Some(services) = world.hosts[0].services() else { return false };
            let works = |node: &Node| node.impairment.is_none() && node.condition != Condition::Down;
            let nodes = &services.consensus.cluster_state().nodes;
            world.hosts.iter().all(|host| nodes.get(NodeId(host.node)).is_some_and(works))
        })?;
        let standing = |world: &World| {
            let consensus = &world.hosts[0].services()?.consensus;
            let changes: Vec<_> =
                consensus.cluster_state().nodes.iter().map(|(_, node)| node.changed_at).collect();
            Some((consensus.role().borrow().vote, changes))
        };
        let before = standing(self);
        // Otherwise a slow disk is many entries behind when the others stall.
        if self.slowness.is_none() {
            self.work(500, &all, workload, rng, |_| Ok(()))?;
        }
        self.hosts.iter().for_each(|host| host.disk.set_frozen(true));
        self.work(STALL_MS, &all, workload, rng, |world| {
            let refusing = world.hosts.iter().find(|host| host.admits_by(world.now_ms).is_none());
            refusing.map_or(Ok(()), |host| Err(format!("node {} admits no callers", host.id)))
        })?;
        self.hosts.iter().for_each(|host| host.disk.set_frozen(false));
        self.work(2_000, &all, workload, rng, |_| Ok(()))?;
        if standing(self) == before {
            Ok(())
        } else {
            Err("the leader or the condition of a node has changed".into())
        }
    }

    fn revert_all(&mut self, rng: &mut Rng) -> Result<(), String> {
        let mut order: Vec<usize> = (0..self.hosts.len()).collect();
        rng.shuffle(&mut order);
        let mut disks = Vec::new();
        for at in order {
            disks.push((at, self.hosts[at].disk.copy()));
            for _ in 0..3 {
                let written = self.on_each(&[1], |services| async {
                    write_large(services).await;
                    true
                });
                self.until(ALIVE_LIMIT_MS, "a write succeeds", |_| !written.lock().is_empty())?;
            }
        }
        let leader = self.hosts.iter().position(Host::leads);
        for (at, disk) in disks {
            let host = &mut self.hosts[at];
            let disk = if leader == Some(at) { host.disk.copy() } else { disk };
            host.power_off(self.now_ms);
            self.checks.forget(host.id);
            host.replace_disk(disk);
            host.start(self.now_ms);
        }
        let count = self.hosts.len().min(self.hosts[0].config.raft.voters_max);
        self.until(CONVERGED_LIMIT_MS, "all hosts serve, and the votes are given", |world| {
            world.hosts.iter().all(|host| host.admits_by(world.now_ms).is_some())
                && hosts::agree_on_voters(&world.hosts, count)
        })
    }
}
