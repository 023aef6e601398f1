//! Interrupts long answers when their reader loses the permission to read them.

use std::io;
use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

/// How often the permission is checked while there is nothing to send.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Calls `is_allowed` before each chunk of the body. The body ends with an error once it returns false.
pub fn while_allowed(body: Body, is_allowed: impl Fn() -> bool + Send + 'static) -> Body {
    let chunks = body.into_data_stream();
    Body::from_stream(stream::try_unfold((chunks, is_allowed), |(mut chunks, is_allowed)| async move {
        loop {
            let chunk = timeout(CHECK_EVERY, chunks.next()).await;
            if !is_allowed() {
                let why = "the permission to read this answer was revoked";
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            }
            match chunk {
                Err(_elapsed) => {}
                Ok(None) => return Ok(None),
                Ok(Some(chunk)) => {
                    let chunk = chunk.map_err(io::Error::other)?;
                    return Ok(Some((chunk, (chunks, is_allowed))));
                }
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn nothing_is_sent_after_the_permission_is_revoked() {
        for idle in [false, true] {
            let (sender, mut receiver) = mpsc::channel::<io::Result<Bytes>>(2);
            let allowed = Arc::new(AtomicBool::new(true));
            let may = Arc::clone(&allowed);
            let body = Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context)));
            let mut sent = while_allowed(body, move || may.load(Ordering::Relaxed)).into_data_stream();
            sender.send(Ok(Bytes::from_static(b"before"))).await.unwrap();
            assert_eq!(sent.next().await.unwrap().unwrap(), "before");
            allowed.store(false, Ordering::Relaxed);
            if !idle {
                sender.send(Ok(Bytes::from_static(b"after"))).await.unwrap();
            }
            assert!(sent.next().await.unwrap().is_err(), "idle: {idle}");
            assert!(sent.next().await.is_none());
        }
    }
}
