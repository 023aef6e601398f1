//! `muster status`: the cluster at a glance, problems first. Each account gets the parts that it may see.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use muster_client::api::{Cluster, Node, RecentTotals, Totals};
use muster_client::{Consistency, Error};
use serde::Serialize;

use super::cluster::status::{fetch, must_have_quorum, problem_lines};
use super::context::Context;
use super::failure::Failure;
use super::human::{duration, memory};
use super::output::{Table, printable};

/// The time for which requests are counted.
const RECENT_MS: u64 = 5 * 60 * 1000;
/// More problems do not fit a screen. The JSON has all of them.
const PROBLEMS_MAX: usize = 20;
/// The functions that are named for their failed requests.
const FAILING_MAX: usize = 3;

/// Show problems, the quorum, nodes, functions and recent requests at a glance
///
/// It works without a quorum, and then exits with 1. Other problems do not change the exit code.
#[derive(clap::Args)]
pub(super) struct Arguments {}

#[derive(Serialize)]
struct Status {
    /// For people, the most important first.
    problems: Vec<String>,
    quorum: bool,
    leader: Option<u64>,
    nodes: Nodes,
    /// Absent if they could not be listed.
    functions: Option<Functions>,
    /// Of the last five minutes. Absent if the node does not count them.
    requests: Option<Totals>,
}

#[derive(Serialize)]
struct Nodes {
    total: usize,
    ready: usize,
    /// Absent for accounts that may not list the nodes, like the next one.
    memory_mb: Option<u64>,
    reserved_memory_mb: Option<u64>,
}

#[derive(Serialize)]
struct Functions {
    total: usize,
    ready_instances: u64,
    launching_instances: u64,
}

pub(super) async fn run(context: &Context, _: Arguments) -> Result<(), Failure> {
    let cluster = &fetch(context).await?;
    let client = if cluster.has_quorum() {
        context.client.clone()
    } else {
        context.client.clone().with_consistency(Consistency::Local)
    };
    let (hosts, functions, recent) = tokio::join!(
        client.nodes(),
        client.functions(),
        client.recent_totals(Duration::from_millis(RECENT_MS)),
    );
    let mut unread = Vec::new();
    let hosts = part("the nodes", hosts, &mut unread);
    let functions = part("the functions", functions, &mut unread);
    let recent = part("the recent requests", recent, &mut unread);
    let mut problems = problem_lines(cluster, functions.as_deref().unwrap_or_default());
    problems.extend(unread);

    let sum = |of: fn(&Node) -> u64| {
        hosts.as_ref().map(|hosts| hosts.iter().filter(|host| host.condition != "down").map(of).sum())
    };
    let status = Status {
        problems,
        quorum: cluster.has_quorum(),
        leader: cluster.leader,
        nodes: Nodes {
            total: cluster.nodes.len(),
            ready: cluster.nodes.iter().filter(|node| node.condition == "ready").count(),
            memory_mb: sum(|host| host.capacity.memory_mb),
            reserved_memory_mb: sum(|host| host.reserved.memory_mb),
        },
        functions: functions.map(|all| Functions {
            total: all.len(),
            ready_instances: all.iter().map(|one| u64::from(one.instances.ready)).sum(),
            launching_instances: all.iter().map(|one| u64::from(one.instances.launching)).sum(),
        }),
        requests: recent.as_ref().map(|recent| recent.totals.clone()),
    };
    let shown = context.output.show(&status, || status.text(cluster, recent.as_ref()));
    must_have_quorum(cluster).and(shown)
}

/// A part that the account may not see is left out. Another failure is noted.
fn part<T>(what: &str, read: Result<T, Error>, unread: &mut Vec<String>) -> Option<T> {
    let failure = read.as_ref().err().filter(|error| error.status() != Some(403));
    unread.extend(failure.map(|error| format!("cannot read {what}: {error}")));
    read.ok()
}

/// Such as ", 1 down, 2 draining". Empty if all are ready.
fn unready_nodes(cluster: &Cluster) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in cluster.nodes.iter().filter(|node| node.condition != "ready") {
        *counts.entry(node.condition.as_str()).or_default() += 1;
    }
    let parts: Vec<String> =
        counts.iter().map(|(condition, count)| format!(", {count} {condition}")).collect();
    parts.concat()
}

/// The functions with the most failed requests. Empty if none has failed.
fn failed_requests(recent: &RecentTotals) -> String {
    let mut failing: Vec<_> = recent.functions.iter().filter(|one| one.totals.failures > 0).collect();
    failing.sort_by_key(|one| Reverse(one.totals.failures));
    let mut parts: Vec<String> = (failing.iter().take(FAILING_MAX))
        .map(|one| format!("`{}` {} of {}", one.function, one.totals.failures, one.totals.requests))
        .collect();
    if failing.len() > FAILING_MAX {
        parts.push(format!("and {} more", failing.len() - FAILING_MAX));
    }
    parts.join(", ")
}

/// The nodes whose requests the figures lack.
fn uncounted_nodes(recent: &RecentTotals) -> String {
    let nodes: Vec<String> =
        recent.missing_nodes.iter().map(|one| format!("node {} ({})", one.node, one.reason)).collect();
    nodes.join(", ")
}

impl Status {
    fn text(&self, cluster: &Cluster, recent: Option<&RecentTotals>) -> String {
        let mut problems: Vec<String> =
            self.problems.iter().take(PROBLEMS_MAX).map(|problem| format!("! {problem}")).collect();
        match self.problems.len() {
            0 => problems.push("no problems".to_owned()),
            1..=PROBLEMS_MAX => {}
            count => problems.push(format!("! and {} more: `-o json` has all", count - PROBLEMS_MAX)),
        }
        let quorum = match (self.quorum, self.leader) {
            (false, _) => "no quorum, so the rest may be stale".to_owned(),
            (true, None) => "has a quorum, is electing a leader".to_owned(),
            (true, Some(leader)) => format!("has a quorum, the leader is node {leader}"),
        };
        let tolerated = if self.quorum { cluster.failures_tolerated } else { None };
        let tolerated =
            tolerated.map(|count| format!(", tolerates {}", counted(count as u64, "node failure")));
        let Nodes { total, ready, memory_mb, reserved_memory_mb } = self.nodes;
        let reserved = reserved_memory_mb.zip(memory_mb);
        let reserved =
            reserved.map(|(reserved, all)| format!(", {} of {} reserved", memory(reserved), memory(all)));
        let functions =
            self.functions.as_ref().map(|Functions { total, ready_instances, launching_instances }| {
                format!(
                    "{total}, with {} ready and {launching_instances} launching",
                    counted(*ready_instances, "instance")
                )
            });
        let requests =
            self.requests.as_ref().map(|Totals { requests, failures, cold_starts, p95_ms, .. }| {
                let p95 = p95_ms.map(|ms| format!(", p95 {ms:.1} ms")).unwrap_or_default();
                let recently = duration(RECENT_MS);
                let cold = counted(*cold_starts, "cold start");
                format!("{requests} in the last {recently}, {failures} failed, {cold}{p95}")
            });
        let paused = if cluster.paused { ", is paused" } else { "" };
        let unready = unready_nodes(cluster);
        let fields = Table::of_fields(&[
            ("Cluster", format!("{quorum}{}{paused}", tolerated.unwrap_or_default())),
            ("Nodes", format!("{ready} of {total} ready{unready}{}", reserved.unwrap_or_default())),
            ("Functions", functions.unwrap_or_default()),
            ("Requests", requests.unwrap_or_default()),
            ("Failed", recent.map(failed_requests).unwrap_or_default()),
            ("Not counted", recent.map(uncounted_nodes).unwrap_or_default()),
        ]);
        format!("{}\n\n{fields}", printable(&problems.join("\n")))
    }
}

fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}
