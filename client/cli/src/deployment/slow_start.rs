//! Follows an instance that takes long to start. The cluster ends it if it makes no progress, so the CLI need not give up.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_client::api::{CallState, Function};
use muster_client::{Client, Error, LogFilter, LogQuery};

use crate::output::{escaped, note};

const SHOW_EVERY: Duration = Duration::from_secs(10);

/// Whether an instance of the function is starting, and none has failed.
pub(super) async fn goes_on(client: &Client, function: &str) -> bool {
    client.function(function).await.is_ok_and(|it| it.last_failure.is_none())
        && client.instances(Some(function)).await.is_ok_and(|all| all.iter().any(|it| it.phase == "starting"))
}

/// The jobs that ran when a wait first took too long, and still do. Later ones do not count, so that the wait ends.
#[derive(Default)]
pub(super) struct AwaitedJobs(Option<BTreeSet<String>>);

impl AwaitedJobs {
    /// Whether one of them has run during the last wait, and has kept the volume of the previous version.
    pub(super) async fn hold_up(&mut self, client: &Client, function: &str) -> bool {
        let may_wait = |it: Function| it.last_failure.is_none() && !it.spec.volumes.is_empty();
        if !client.function(function).await.is_ok_and(may_wait) {
            return false;
        }
        let running = client.invocations(Some(function), None, Some(CallState::Running), None).await;
        let running: BTreeSet<String> = running.unwrap_or_default().into_iter().map(|job| job.id).collect();
        let earlier = self.0.take().unwrap_or_else(|| running.clone());
        self.0 = Some(&earlier & &running);
        !earlier.is_empty()
    }
}

/// Prints the last line of each function whose output has grown.
pub(super) async fn show_output(client: &Client, functions: Vec<String>) -> Infallible {
    let mut shown = vec![None; functions.len()];
    loop {
        tokio::time::sleep(SHOW_EVERY).await;
        for (function, shown) in functions.iter().zip(&mut shown) {
            if goes_on(client, function).await
                && let Some(line) = last_output(client, function, 1).await.unwrap_or_default().pop()
                && shown.replace(line.clone()).as_ref() != Some(&line)
            {
                note(&format!("`{function}` is still starting {line}"));
            }
        }
    }
}

pub(super) async fn last_output(client: &Client, function: &str, count: usize) -> Result<Vec<String>, Error> {
    let mut filter = LogFilter::default();
    filter.tail = Some(count);
    let mut reader = client.read_logs(function, &LogQuery::default(), &filter).await?;
    let mut lines = Vec::new();
    while let Some(line) = reader.next().await? {
        lines.push(format!("| {}", escaped(&line.text)));
    }
    Ok(lines)
}
