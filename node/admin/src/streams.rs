//! Lets streamed responses pass a reverse proxy that has its default settings.

use std::time::Duration;

use axum::body::HttpBody;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::timeout;

/// Below the idle timeouts of proxies, and below the time that clients wait for a head, which some proxies hold back until
/// the first byte of the body.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(5);

/// Tells nginx to pass a response of unknown length on as it arrives.
pub(super) async fn unbuffered(mut response: Response) -> Response {
    if response.body().size_hint().exact().is_none() {
        muster_gateway::forbid_buffering(response.headers_mut());
    }
    response
}

/// Sends a space whenever there was no line for a while. It becomes the start of the next line, where every JSON parser
/// skips it. Released clients would refuse an empty line.
pub(super) fn with_heartbeats(lines: BoxStream<'static, Bytes>) -> BoxStream<'static, Bytes> {
    let next = |mut lines: BoxStream<'static, Bytes>| async move {
        let line = timeout(HEARTBEAT_EVERY, lines.next()).await.unwrap_or(Some(Bytes::from_static(b" ")))?;
        Some((line, lines))
    };
    stream::unfold(lines, next).boxed()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_silence_is_filled_with_spaces() {
        let lines = stream::iter([1, 4, 12]).then(|seconds| async move {
            sleep(Duration::from_secs(seconds)).await;
            Bytes::from(format!("{seconds}\n"))
        });
        assert_eq!(with_heartbeats(lines.boxed()).collect::<Vec<_>>().await.concat(), b"1\n4\n  12\n");
    }
}
