//! `muster cluster status`: whether the cluster works, its problems, the leader, and the members.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_client::api::{Cluster, ClusterProblem, Function};
use muster_client::{Client, Options};
use tokio::time::{sleep, timeout};

use super::super::context::Context;
use super::super::failure::{ErrorContext, Failure};
use super::super::functions::first_words;
use super::super::output::Table;

/// How long to wait for a node with a quorum after one has reported none. A node notices a loss within two seconds.
const OTHERS_WITHIN: Duration = Duration::from_secs(3);
/// The nodes are asked this long after each other, so that usually only the first one is asked.
const STAGGER: Duration = Duration::from_millis(250);
/// The nodes after this many are asked at the same time.
const STAGGERED_MAX: u32 = 4;
/// The most characters of a function's last failure, which may quote its output.
const FAILURE_WIDTH: usize = 120;

pub(super) async fn run(context: &Context, is_strict: bool) -> Result<(), Failure> {
    let status = fetch(context).await?;
    let shown = context.output.show(&status, || text(&status));
    must_be_healthy(&status)?;
    match status.problems.first() {
        Some(problem) if is_strict => {
            Err(Failure::failed(format!("the cluster is degraded: {}", problem.message)))
        }
        _ => shown,
    }
}

fn must_be_healthy(status: &Cluster) -> Result<(), Failure> {
    must_have_quorum(status)?;
    match status.problems.iter().find(|problem| problem.failing) {
        Some(problem) => Err(Failure::failed(format!("the cluster is unhealthy: {}", problem.message))),
        None => Ok(()),
    }
}

pub(crate) fn must_have_quorum(cluster: &Cluster) -> Result<(), Failure> {
    if cluster.has_quorum() {
        Ok(())
    } else {
        Err(Failure::failed(
            "no quorum: start the missing nodes or repair the network between them\n  \
             if a majority is lost for good, see `muster-node recover --help`",
        ))
    }
}

/// The status from a node that has a quorum, if any of the given nodes has one: another may just be cut off.
pub(crate) async fn fetch(context: &Context) -> Result<Cluster, Failure> {
    let options = Options { wait_and_retry: false, ..context.options.clone() };
    let clients: Vec<Client> = (context.urls.iter())
        .filter_map(|url| Client::with_options([url], context.key.clone(), options.clone()).ok())
        .collect();
    // The ordinary client retries until its deadline, and its error names all nodes.
    let ordinary = async { context.client.cluster().await.doing("show the cluster's status") };
    if clients.len() < 2 {
        return ordinary.await;
    }
    let mut responses: FuturesUnordered<_> = (clients.iter().zip(1..))
        .map(|(client, place): (_, u32)| async move {
            sleep(STAGGER * place.min(STAGGERED_MAX)).await;
            client.cluster().await.ok()
        })
        .collect();
    let any = async {
        while let Some(response) = responses.next().await {
            if response.is_some() {
                return response;
            }
        }
        None
    };
    let first = tokio::select! {
        first = ordinary => first?,
        Some(first) = any => first,
    };
    if can_serve(&first) {
        return Ok(first);
    }
    let with_quorum = async {
        while let Some(response) = responses.next().await {
            if response.as_ref().is_some_and(can_serve) {
                return response;
            }
        }
        None
    };
    Ok(timeout(OTHERS_WITHIN, with_quorum).await.ok().flatten().unwrap_or(first))
}

fn can_serve(status: &Cluster) -> bool {
    status.has_quorum() && status.problems.iter().all(|problem| problem.code != ClusterProblem::NOT_READY)
}

fn text(cluster: &Cluster) -> String {
    let health = match cluster.healthy {
        None => "",
        Some(false) => "unhealthy",
        Some(true) if cluster.problems.is_empty() => "healthy",
        Some(true) => "degraded",
    };
    let tolerated = cluster.failures_tolerated.map(|count| match count {
        1 => "1 node failure".to_owned(),
        count => format!("{count} node failures"),
    });
    let head = Table::of_fields(&[
        ("Cluster", cluster.cluster_id.clone().unwrap_or_else(|| "not bootstrapped".to_owned())),
        ("Health", health.to_owned()),
        ("Leader", cluster.leader.map_or("none".to_owned(), |id| format!("node {id}"))),
        ("Quorum", if cluster.has_quorum() { "" } else { "none, so the rest may be stale" }.to_owned()),
        ("Paused", if cluster.paused { "until `muster cluster resume`" } else { "" }.to_owned()),
        ("Tolerates", tolerated.unwrap_or_default()),
        ("Zones", cluster.zone_summary().unwrap_or_default()),
        ("Term", cluster.term.to_string()),
        ("Version", version(cluster)),
    ]);
    let mut table =
        Table::new(&[">ID", "ADDRESS", "ROLE", "CONDITION", ">APPLIED", ">LAG", "?SOFTWARE", "?VERSIONS"]);
    for node in &cluster.nodes {
        table.row([
            node.id.to_string(),
            node.address.clone(),
            node.role.clone(),
            node.condition.clone(),
            node.applied.map(|index| index.to_string()).unwrap_or_default(),
            node.lag.map(|entries| entries.to_string()).unwrap_or_default(),
            node.version.clone().unwrap_or_default(),
            node.versions.map(|range| format!("{} to {}", range.oldest, range.newest)).unwrap_or_default(),
        ]);
    }
    let problems = problem_lines(cluster, &[]);
    let gap = if problems.is_empty() { "" } else { "\n\n" };
    format!("{}{gap}{head}\n\n{table}", problems.join("\n"))
}

/// One line for each problem, and one more if the list is incomplete. A problem of one of `functions` ends with that
/// function's last failure, which the cluster's list never quotes.
pub(crate) fn problem_lines(status: &Cluster, functions: &[Function]) -> Vec<String> {
    let failures: BTreeMap<&str, &str> = functions
        .iter()
        .filter_map(|function| Some((function.name.as_str(), function.last_failure.as_deref()?)))
        .collect();
    let mut lines = Vec::new();
    for problem in &status.problems {
        let failure = problem.function.as_deref().and_then(|name| failures.get(name).copied());
        let detail =
            failure.map(|why| format!(" (last failure: {})", first_words(why.to_owned(), FAILURE_WIDTH)));
        lines.push(format!("{}{}", problem.message, detail.unwrap_or_default()));
    }
    lines
}

/// The problems of the cluster and its nodes, without those of functions and accounts.
pub(crate) fn warnings(status: &Cluster) -> Vec<String> {
    let of_cluster = status.problems.iter().filter(|problem| problem.account.is_none());
    of_cluster.map(|problem| problem.message.clone()).collect()
}

/// The cluster version, and which nodes do not support the next one yet.
fn version(cluster: &Cluster) -> String {
    let Some(next) = &cluster.next_version else { return cluster.version.to_string() };
    let by: Vec<String> =
        next.held_back_by.iter().map(|by| format!("node {} {}", by.node, by.reason)).collect();
    format!("{}; version {} must wait: {}", cluster.version, next.version, by.join(", "))
}
