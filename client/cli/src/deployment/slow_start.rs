//! Follows an instance that takes long to start. The cluster ends it if it makes no progress, so the CLI need not give up.

use std::convert::Infallible;
use std::time::Duration;

use muster_client::{Client, Error, LogFilter, LogQuery};

use crate::output::{escaped, note};

const SHOW_EVERY: Duration = Duration::from_secs(10);

/// Whether an instance of the function is starting, and none has failed.
pub(super) async fn goes_on(client: &Client, function: &str) -> bool {
    client.function(function).await.is_ok_and(|it| it.last_failure.is_none())
        && client.instances(Some(function)).await.is_ok_and(|all| all.iter().any(|it| it.phase == "starting"))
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
