//! The guard, which freezes instances whose node no longer renews their leases.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_engine::guard::{self, Guard};
use muster_engine::{Mount, ProcessEngine};
use muster_testing::wait::{DEADLINE, done};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener};
use tokio::time::timeout;

use crate::bench::{Bench, NO_GRACE, NODE, get, logs_in, try_get, until};

/// A server that has a volume, and ignores SIGTERM.
struct Writer {
    id: InstanceId,
    addr: SocketAddr,
    volume: TempDir,
}

impl Writer {
    async fn start(bench: &Bench) -> Writer {
        let volume = TempDir::new().unwrap();
        fs::set_permissions(volume.path(), Permissions::from_mode(0o777)).unwrap();
        let mount = Mount {
            name: "data".parse().unwrap(),
            path: "data".into(),
            source: volume.path().to_owned(),
            is_device: false,
            is_shared: false,
        };
        let (launch, addr) = bench.serving_with("stubborn", &[mount]).await;
        Writer { id: launch.instance, addr, volume }
    }

    async fn writes(&self, file: &str) -> bool {
        done(get(self.addr, &format!("/writedata/{file}"))).await;
        self.volume.path().join(file).exists()
    }
}

/// Returns the instances that had no lease. `None` if the guard was slow, so that the renewal had to be repeated.
pub(crate) async fn renew(
    bench: &Bench,
    instances: &[InstanceId],
    time: Duration,
) -> Option<Vec<InstanceId>> {
    let attempt =
        async || guard::renew(bench.engine.as_ref(), instances.to_vec(), guard::now() + time).await.ok();
    let first = attempt().await;
    if first.is_none() {
        until("the guard answers", attempt).await;
    }
    first
}

pub(crate) async fn an_instance_is_frozen_once_its_lease_has_expired(bench: &Bench) {
    let expiring = Writer::start(bench).await;
    let renewed = Writer::start(bench).await;
    let (_, unleased) = bench.serving("serve").await;
    let both = [expiring.id, renewed.id];
    renew(bench, &both, DEADLINE * 2).await;
    assert!(renew(bench, &both, DEADLINE * 2).await.is_none_or(|lapsed| lapsed.is_empty()));
    assert!(expiring.writes("before").await);

    renew(bench, &[expiring.id], Duration::from_millis(100)).await;
    until("it is frozen", async || timeout(Duration::from_secs(1), try_get(expiring.addr, "/")).await.err())
        .await;
    assert!(renewed.writes("meanwhile").await);
    assert_eq!(done(get(unleased, "/a")).await, "you asked for /a");

    assert!(renew(bench, &both, DEADLINE * 2).await.is_none_or(|lapsed| lapsed == [expiring.id]));
    bench.engine.resume(expiring.id).await.unwrap();
    assert!(expiring.writes("after").await);
    bench.engine.guard().unwrap().dismiss().await;
}

pub(crate) async fn a_paused_instance_that_gets_no_grace_never_runs_again(bench: &Bench) {
    let writer = Writer::start(bench).await;
    assert!(writer.writes("before").await);
    bench.engine.freeze(writer.id).await.unwrap();
    until("it is still", async || bench.engine.is_still(writer.id).await.then_some(())).await;
    let mut waiting = TcpStream::connect(writer.addr).await.unwrap();
    waiting.write_all(b"GET /writedata/late HTTP/1.1\r\n\r\n").await.unwrap();
    done(bench.engine.stop(writer.id, NO_GRACE)).await.unwrap();
    assert!(!writer.volume.path().join("late").exists());
}

#[test]
async fn a_request_that_the_guard_has_not_read_is_repeated() {
    for (unread, is_renewed) in [(0, true), (3, true), (4, false)] {
        let bench = Bench::process();
        let directory = bench.folder().join("guard");
        fs::create_dir_all(&directory).unwrap();
        let listener = UnixListener::bind(directory.join("guard.sock")).unwrap();
        let impatient = tokio::spawn(async move {
            for _ in 0..unread {
                drop(listener.accept().await.unwrap());
            }
            let (mut node, _) = listener.accept().await.unwrap();
            node.read_to_end(&mut Vec::new()).await.unwrap();
            node.write_all(b"[]").await.unwrap();
        });
        let renewed = guard::renew(bench.engine.as_ref(), Vec::new(), guard::now()).await;
        impatient.abort();
        assert_eq!(renewed.is_ok(), is_renewed, "{unread}: {renewed:?}");
    }
}

#[test]
async fn a_guard_that_cannot_start_is_an_error() {
    let mut bench = Bench::process();
    let missing = Guard::new(bench.folder().join("missing"), bench.folder().join("guard"));
    let engine = ProcessEngine::new(bench.cluster, NODE, bench.folder(), logs_in(bench.folder())).unwrap();
    bench.engine = Arc::new(engine.with_guard(Some(missing)));
    let error = guard::renew(bench.engine.as_ref(), Vec::new(), guard::now()).await.unwrap_err();
    assert!(error.reason().contains("reach the guard"), "{}", error.reason());
    assert!(bench.engine.guard().unwrap().is_failing());
}
