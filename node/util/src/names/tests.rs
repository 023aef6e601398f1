use std::sync::mpsc;

use muster_testing::wait::{DEADLINE, done, holds};

use super::*;

const NAME: &str = "node.test:1";

/// Each lookup waits for one result from the sender, and fails without a sender.
fn names(pause: Duration) -> (Arc<Names>, mpsc::Sender<Vec<SocketAddr>>) {
    let (server, results) = mpsc::channel();
    let results = Mutex::new(results);
    (Names::new(Box::new(move |_| results.lock().recv().map_err(io::Error::other)), pause), server)
}

fn at(host: u8) -> Vec<SocketAddr> {
    vec![([127, 0, 0, host], 1).into()]
}

#[tokio::test]
async fn a_slow_lookup_outlives_its_callers_and_is_not_repeated() {
    let (names, server) = names(Duration::MAX);
    for _ in 0..3 {
        assert!(timeout(Duration::from_millis(1), names.resolve(NAME, Duration::ZERO)).await.is_err());
    }
    server.send(at(1)).unwrap();
    assert_eq!(done(names.resolve(NAME, DEADLINE)).await.unwrap(), at(1));
    server.send(at(2)).unwrap();
    assert_eq!(names.resolve(NAME, DEADLINE).await.unwrap(), at(1));
    assert_eq!(done(names.resolve("other.test:1", DEADLINE)).await.unwrap(), at(2));
}

#[tokio::test]
async fn an_address_is_used_until_another_is_found() {
    let (names, server) = names(Duration::ZERO);
    for host in [1, 2] {
        server.send(at(host)).unwrap();
        assert_eq!(names.resolve(NAME, DEADLINE).await.unwrap(), at(host));
    }
    assert_eq!(done(names.resolve(NAME, Duration::ZERO)).await.unwrap(), at(2), "while a lookup hangs");
    drop(server);
    assert_eq!(names.resolve(NAME, DEADLINE).await.unwrap(), at(2), "after it has failed");
    assert_eq!(names.resolve("127.0.0.3:1", DEADLINE).await.unwrap(), at(3));
    let error = names.resolve("new.test:1", DEADLINE).await.unwrap_err();
    assert!(error.to_string().contains("new.test"), "{error}");
}

#[tokio::test]
async fn the_next_run_needs_no_name_server() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("addresses");
    std::fs::write(&file, "{damaged").unwrap();
    let (first, server) = names(PAUSE);
    first.remember_in(file.clone());
    server.send(at(1)).unwrap();
    first.resolve(NAME, DEADLINE).await.unwrap();
    holds(|| text::read(&file).unwrap().contains(NAME)).await;
    let (second, _silent) = names(PAUSE);
    second.remember_in(file);
    assert_eq!(done(second.resolve(NAME, Duration::ZERO)).await.unwrap(), at(1));
}
