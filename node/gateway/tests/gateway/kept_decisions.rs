//! A request that is admitted by an earlier decision gets what a new decision would give it.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use muster_core::Command;
use muster_core::accounts::{self, SECRET_BYTES, format_key, parse_key};
use muster_core::ids::KeyId;
use muster_core::units::Millis;

use crate::cluster::*;
use crate::function::Function;

async fn status(cluster: &Cluster, path: &str, key: Option<&str>, body: &str) -> u16 {
    let mut request = request(&cluster.url(0, path), body.to_owned());
    request.headers_mut().remove("authorization");
    request
        .headers_mut()
        .extend(key.map(|key| (http::header::AUTHORIZATION, format!("Bearer {key}").parse().unwrap())));
    read(call(request).await).await.0.status
}

async fn started() -> (Cluster, std::sync::Arc<Function>) {
    let cluster = Cluster::start(1).await;
    let server = Function::start().await;
    for name in ["alpha", "beta"] {
        cluster.deploy(name, |spec| spec.hosting.body_max_bytes = Some(4));
        cluster.run(0, name, server.addr);
    }
    cluster.account("bob", &["alpha"]);
    (cluster, server)
}

#[tokio::test]
async fn a_decision_is_for_one_key_and_one_callee() {
    let (cluster, server) = started().await;
    let bob = key("bob");
    let forged = format_key(parse_key(&bob).unwrap().0, &[0; SECRET_BYTES]);
    for (path, key, body, expected) in [
        ("alpha", None, "", 401),
        ("alpha", Some(&forged), "", 401),
        ("beta", Some(&bob), "", 403),
        ("alpha:2", Some(&bob), "", 404),
        ("alpha", Some(&bob), "large", 413),
        ("alpha/own?path", Some(&bob), "", 200),
    ] {
        assert_eq!(status(&cluster, "alpha", Some(&bob), "").await, 200);
        assert_eq!(status(&cluster, path, key.map(String::as_str), body).await, expected, "{path}");
    }
    let last = server.seen().pop().unwrap();
    assert_eq!((last.target.as_str(), last.headers["muster-account"][0].as_str()), ("/own?path", "bob"));
}

#[tokio::test]
async fn a_decision_ends_with_the_state_or_the_lease() {
    let (cluster, _server) = started().await;
    let bob = key("bob");
    let call = async || status(&cluster, "alpha", Some(&bob), "").await;
    assert_eq!([call().await, call().await], [200; 2]);
    cluster.plane.lease.store(false, SeqCst);
    assert_eq!(call().await, 503);
    cluster.plane.lease.store(true, SeqCst);
    assert_eq!(call().await, 200);
    let id = parse_key(&bob).unwrap().0;
    cluster
        .apply(vec![Command::Accounts(accounts::Command::RevokeKey { account: "bob".parse().unwrap(), id })]);
    assert_eq!(call().await, 401);
}

#[tokio::test]
async fn a_key_expires_although_the_state_does_not_change() {
    let (cluster, _server) = started().await;
    let id = KeyId(99);
    let expires_at = now() + Millis(2_000);
    let key = format_key(id, &[9; SECRET_BYTES]);
    cluster.apply(vec![Command::Accounts(accounts::Command::CreateKey {
        account: "bob".parse().unwrap(),
        id,
        hash: hash_of(&key),
        expires_at: Some(expires_at),
        name: None,
        encrypted: None,
        person: None,
        scope: None,
    })]);
    loop {
        let began = now();
        match status(&cluster, "alpha", Some(&key), "").await {
            200 => assert!(began < expires_at),
            status => return assert_eq!((status, now() >= expires_at), (401, true)),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
