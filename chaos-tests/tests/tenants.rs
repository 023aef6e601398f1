//! Several accounts on one cluster cannot see or use each other's resources, and lose access when it is revoked.

use std::time::Duration;

use anyhow::ensure;
use http::Method;
use muster_api::{Action, CreateKey, FunctionSpec, Limits, Role};
use muster_chaos::cluster::send;
use muster_chaos::wait::until;
use muster_chaos::{Cluster, Settings, functions};
use muster_client::{Client, Error};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(30);

fn status<T>(answer: Result<T, Error>) -> Option<u16> {
    answer.err().and_then(|error| error.status())
}

/// A client of a new account that may manage and invoke functions with names that match a pattern.
async fn tenant(cluster: &Cluster, name: &str, pattern: &str) -> Client {
    let client = cluster.client_for(name).await.unwrap();
    cluster.client().put_grant(name, pattern, &[Action::Invoke, Action::Manage]).await.unwrap();
    cluster.await_applied().await.unwrap();
    client
}

fn small() -> FunctionSpec {
    functions::faulty("echo")
}

#[test]
async fn accounts_are_isolated_from_each_other() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let (alice, bob) = (tenant(&cluster, "alice", "a-*").await, tenant(&cluster, "bob", "b-*").await);
    packages_are_their_owners(&cluster, &alice, &bob).await;
    limits_are_enforced(&cluster, &alice, &bob).await;
    only_managers_see_the_output_of_failures(&cluster, &bob).await;
    a_function_gets_a_new_owner(&cluster, &alice, &bob).await;
}

/// Knowing the digest of another account's package is not enough to use it.
async fn packages_are_their_owners(cluster: &Cluster, alice: &Client, bob: &Client) {
    let content = b"what alice's function is made of".to_vec();
    let hex: String = Sha256::digest(&content).iter().map(|byte| format!("{byte:02x}")).collect();
    let digest = format!("sha256:{hex}");
    let put = |client: Client, content: Vec<u8>| {
        let (digest, bytes) = (digest.clone(), content.len() as u64);
        let content = futures_util::stream::iter([Ok(bytes::Bytes::from(content))]);
        async move { client.put_package(&digest, bytes, content).await }
    };
    put(alice.clone(), content.clone()).await.unwrap();
    let packaged = || FunctionSpec { package: Some(digest.clone()), ..functions::command("serve") };
    assert!(bob.packages().await.unwrap().is_empty(), "bob must not see alice's package");
    assert_eq!(status(bob.put_function("b-thief", &packaged()).await), Some(409));
    assert_eq!(
        status(put(bob.clone(), b"something else".to_vec()).await),
        Some(400),
        "the digest is checked"
    );
    put(bob.clone(), content).await.unwrap();
    bob.put_function("b-own", &packaged()).await.unwrap();
    assert_eq!(cluster.client().packages().await.unwrap().len(), 1, "the file must be stored only once");
}

async fn limits_are_enforced(cluster: &Cluster, alice: &Client, bob: &Client) {
    let limits = Limits { functions: Some(1), ..Limits::default() };
    let set = cluster.client().set_limits("alice", &limits).await.unwrap();
    assert_eq!((set.set.functions, set.in_effect.functions, set.used.functions), (Some(1), Some(1), Some(0)));
    alice.put_function("a-1", &small()).await.unwrap();
    let refused = alice.put_function("a-2", &small()).await.unwrap_err();
    assert!(
        refused.status() == Some(409) && refused.to_string().contains("at most 1 functions"),
        "{refused}"
    );
    assert_eq!(status(alice.set_limits("alice", &Limits::default()).await), Some(403));
    assert_eq!(status(alice.limits("bob").await), Some(403));
    bob.put_function("b-1", &small()).await.unwrap();
}

/// The output of a crash may contain secrets, so accounts that may only invoke the function cannot read it.
async fn only_managers_see_the_output_of_failures(cluster: &Cluster, bob: &Client) {
    const PRINTED: &str = "faulty crashes at start";
    let caller = cluster.client_for("carol").await.unwrap();
    cluster.client().put_grant("carol", "b-crash", &[Action::Invoke]).await.unwrap();
    bob.put_function("b-crash", &functions::faulty("crash")).await.unwrap();
    let key = cluster.key_for("carol").await.unwrap();
    until("the function is in a crash loop", SOON, async || {
        let answer = cluster.invoke(1, &key, "b-crash", "").await?;
        ensure!(answer.status == 502, "{answer:?}");
        ensure!(!format!("{answer:?}").contains(PRINTED), "the caller reads the output: {answer:?}");
        Ok(())
    })
    .await
    .unwrap();
    let (described, hidden) =
        (bob.function("b-crash").await.unwrap(), caller.function("b-crash").await.unwrap());
    assert!(described.last_failure.is_some_and(|why| why.contains(PRINTED)));
    assert!(hidden.last_failure.is_some_and(|why| !why.contains(PRINTED)));
    assert!(hidden.spec.env.is_empty());
    let ended = send(cluster.request(1, Method::GET, "/v1/instances?function=b-crash&all=true", Some(&key)));
    let ended = ended.await.unwrap();
    let shown = format!("{ended:?}");
    assert!(ended.status == 200 && shown.contains("failed") && !shown.contains(PRINTED), "{shown}");
}

async fn a_function_gets_a_new_owner(cluster: &Cluster, alice: &Client, bob: &Client) {
    cluster.client().delete_grant("bob", "b-*").await.unwrap();
    bob.function("b-1").await.unwrap();
    cluster.client().set_limits("alice", &Limits::default()).await.unwrap();
    let given = cluster.client().set_owner("b-1", "alice").await.unwrap();
    assert_eq!(given.owner, "alice");
    assert_eq!(status(bob.function("b-1").await), Some(403));
    alice.delete_function("b-1", true).await.unwrap();
}

/// The head of the request arrives before the revocation, its body after it.
#[test]
async fn a_request_that_began_before_a_revocation_is_refused() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let root = cluster.client();
    for (n, take_away) in [(1, "account"), (2, "key"), (3, "role")] {
        let name = format!("mallory-{take_away}");
        root.create_account(&name, Role::Admin).await.unwrap();
        let key = root.create_key(&name, &CreateKey::default()).await.unwrap();
        cluster.await_applied().await.unwrap();
        let body = format!(r#"{{"name":"backdoor-{take_away}","role":"admin"}}"#);
        let head = format!(
            "POST /v1/accounts HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {}\r\nContent-Length: {}\r\n\
             Expect: 100-continue\r\n\r\n",
            key.key,
            body.len()
        );
        let mut stream = TcpStream::connect(cluster.address(n)).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        // The node asks for the body, so it has already accepted the key.
        let mut invited = [0; 25];
        stream.read_exact(&mut invited).await.unwrap();
        assert_eq!(&invited, b"HTTP/1.1 100 Continue\r\n\r\n");
        match take_away {
            "account" => root.delete_account(&name).await.unwrap(),
            "key" => root.revoke_key(&name, &key.id).await.unwrap(),
            _ => drop(root.set_role(&name, Role::User).await.unwrap()),
        }
        stream.write_all(body.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let refused = if take_away == "role" { "HTTP/1.1 403" } else { "HTTP/1.1 401" };
        assert!(answer.starts_with(refused), "{take_away}: {answer}");
        assert_eq!(status(root.account(&format!("backdoor-{take_away}")).await), Some(404));
    }
}
