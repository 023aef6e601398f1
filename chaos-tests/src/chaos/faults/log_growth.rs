//! Shared by the faults of snapshots: writes until a node builds or needs a snapshot, which the log of the node shows.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_client::Client;
use tokio::task::JoinSet;

use crate::{Cluster, functions};

/// With this filter, openraft logs when a snapshot is started, completed or installed.
pub(super) const LOG: &str = "info,openraft=off,openraft::engine=info";
const FILLERS: u64 = 8;
/// Each filler writes one after the other, so that no log entry has two of its writes.
const WRITES: u64 = 16;

/// Writes specs with `text_bytes` of text through `nodes` until `enough` returns true. Checked between rounds.
///
/// # Errors
/// If this takes too long.
pub(super) async fn write_until<F>(
    cluster: &Cluster,
    nodes: &[u64],
    text_bytes: usize,
    within: Duration,
    mut enough: impl FnMut() -> F,
) -> Result<()>
where
    F: Future<Output = Result<bool>>,
{
    let client = cluster.client_of(nodes, cluster.root_key());
    let began = Instant::now();
    let mut turn = 0;
    while !enough().await? {
        ensure!(began.elapsed() < within, "too little was written within {within:?}");
        let mut writes = JoinSet::new();
        for filler in 0..FILLERS {
            turn += 1;
            writes.spawn(write(client.clone(), filler, turn, text_bytes));
        }
        while let Some(written) = writes.join_next().await {
            // The log index shows whether the write succeeded.
            let _unknown_outcome = written?;
        }
    }
    Ok(())
}

async fn write(client: Client, filler: u64, turn: u64, text_bytes: usize) -> Result<()> {
    for part in 0..WRITES {
        let mut spec = functions::command("/never/launched");
        spec.env.insert("TURN".into(), format!("{turn}-{part}"));
        spec.env.insert("TEXT".into(), "x".repeat(text_bytes));
        client.put_function(&format!("filler-{filler}"), &spec).await?;
    }
    Ok(())
}
