//! Uploads the pieces of a package that the cluster lacks. After an interruption, the cluster asks only for the rest.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use muster_client::{Client, Error};
use muster_pieces::{Piece, digest_of};
use muster_project::layer::Pieced;
use muster_project::progress::Progress;
use tokio::sync::mpsc;

use crate::failure::{ErrorContext, Failure};
use crate::human::bytes;
use crate::output::note;

const PIECES_AT_ONCE: usize = 4;
/// Attempts in a row that bring no piece to the cluster. Together they outlast an election.
const ATTEMPTS: u32 = 8;
const PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn upload(client: &Client, package: Pieced) -> Result<(), Failure> {
    let manifest = Bytes::from(package.parts.manifest.to_bytes());
    let package = Arc::new(package);
    let digest = digest_of(&manifest).to_string();
    let shown = &package.shown;
    let all = package.parts.manifest.distinct();
    let mut attempts = 0;
    let mut fewest = usize::MAX;
    let mut uploaded = None;
    loop {
        attempts += 1;
        let done = match client.put_manifest(&digest, manifest.clone()).await {
            Ok(upload) if upload.missing.is_empty() => break,
            Ok(upload) => {
                if upload.missing.len() < fewest {
                    attempts = 0;
                    fewest = upload.missing.len();
                }
                let missing =
                    upload.missing.iter().filter_map(|digest| all.get(&digest.parse().ok()?).copied());
                let missing: Vec<_> = missing.into_iter().collect();
                let size = missing.iter().map(|piece| piece.bytes).sum();
                uploaded = uploaded.max(Some(size));
                note(&format!(
                    "uploading {} of {} pieces of {shown}, {}",
                    missing.len(),
                    all.len(),
                    bytes(size)
                ));
                send(client, &package, missing, Progress::new("uploading", size)).await?
            }
            Err(error) => Err(error),
        };
        match done {
            Ok(()) if attempts < ATTEMPTS => {}
            Ok(()) => {
                return Err(Failure::failed(format!(
                    "the cluster does not keep the pieces of {shown}: see the logs of its nodes"
                )));
            }
            Err(error)
                if attempts < ATTEMPTS && matches!(error.status(), None | Some(408 | 429 | 502..=504)) =>
            {
                note(&format!("the upload was interrupted, and continues: {error}"));
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => {
                if matches!(error.status(), Some(409 | 413 | 507)) {
                    note(&format!(
                        "there may be no room for {shown}: {}\n  earlier versions take room too: see `muster packages` and `muster versions delete`",
                        package.advice()
                    ));
                }
                return Err(error).changing(format_args!("store {shown}"));
            }
        }
    }
    note(&match uploaded {
        None => format!("the cluster already has {shown}"),
        Some(size) => format!("stored {shown}, {size} new bytes, as {digest}"),
    });
    Ok(())
}

/// The outer error is this machine's, and the inner one the cluster's.
async fn send(
    client: &Client,
    package: &Arc<Pieced>,
    pieces: Vec<Piece>,
    progress: Progress,
) -> Result<Result<(), Error>, Failure> {
    let (made, mut waiting) = mpsc::channel(1);
    let package = Arc::clone(package);
    let making = tokio::task::spawn_blocking(move || {
        let wanted = pieces.iter().map(|piece| piece.digest).collect();
        package.parts.remake(wanted, |digest, file| {
            made.blocking_send((digest.to_string(), Bytes::from(file))).is_ok()
        })
    });
    let progress = &progress;
    let put = |(digest, file): (String, Bytes)| async move {
        let size = file.len() as u64;
        client.put_piece(&digest, file).await.map(|()| progress.add(size))
    };
    let sent = stream::poll_fn(move |task| waiting.poll_recv(task))
        .map(Ok)
        .try_for_each_concurrent(PIECES_AT_ONCE, put)
        .await;
    making.await.expect("packing does not panic")?;
    Ok(sent)
}
