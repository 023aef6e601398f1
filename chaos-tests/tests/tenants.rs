//! Several accounts on one cluster cannot see or use each other's resources, and lose access when it is revoked.

use anyhow::ensure;
use http::Method;
use muster_api::{Action, CreateKey, FunctionSpec, Limits, Role};
use muster_chaos::cluster::send;
use muster_chaos::{Access, SharedCluster, functions};
use muster_client::{Client, Consistency, Error};
use muster_testing::wait::until;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn status<T>(answer: Result<T, Error>) -> Option<u16> {
    answer.err().and_then(|error| error.status())
}

/// A client of a new account that may manage and invoke functions with names that match a pattern.
async fn tenant(cluster: &Access, name: &str, pattern: &str) -> Client {
    let [name, pattern] = cluster.names([name, pattern]);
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
    let cluster = SharedCluster::join().await.unwrap();
    let alice = tenant(&cluster, "alice", "a-*").await;
    let bob = tenant(&cluster, "bob", "b-*").await;
    packages_are_their_owners(&cluster, &alice, &bob).await;
    limits_are_enforced(&cluster, &alice, &bob).await;
    only_managers_see_the_output_of_failures(&cluster, &bob).await;
    a_function_gets_a_new_owner(&cluster, &alice, &bob).await;
}

/// Knowing the digest of another account's package is not enough to use it.
async fn packages_are_their_owners(cluster: &Access, alice: &Client, bob: &Client) {
    let content = b"what alice's function is made of".to_vec();
    let hex: String = Sha256::digest(&content).iter().map(|byte| format!("{byte:02x}")).collect();
    let digest = format!("sha256:{hex}");
    let put = |client: Client, content: Vec<u8>| {
        let digest = digest.clone();
        let bytes = content.len() as u64;
        let content = futures_util::stream::iter([Ok(bytes::Bytes::from(content))]);
        async move { client.put_package(&digest, bytes, content).await }
    };
    put(alice.clone(), content.clone()).await.unwrap();
    for reader in [alice.clone(), alice.clone().with_consistency(Consistency::Local)] {
        assert_eq!(reader.package_content(&digest).await.unwrap().bytes().await.unwrap(), content);
    }
    assert_eq!(status(bob.package_content(&digest).await), Some(404));
    let packaged = || FunctionSpec { package: Some(digest.clone()), ..functions::command("serve") };
    assert!(bob.packages().await.unwrap().is_empty(), "bob must not see alice's package");
    assert_eq!(status(bob.put_function(cluster.name("b-thief"), &packaged()).await), Some(409));
    assert_eq!(
        status(put(bob.clone(), b"something else".to_vec()).await),
        Some(400),
        "the digest is checked"
    );
    put(bob.clone(), content).await.unwrap();
    bob.put_function(cluster.name("b-own"), &packaged()).await.unwrap();
    let stored = cluster.client().packages().await.unwrap();
    assert_eq!(
        stored.iter().filter(|one| one.digest == digest).count(),
        1,
        "the file must be stored only once"
    );
}

async fn limits_are_enforced(cluster: &Access, alice: &Client, bob: &Client) {
    let account = cluster.name("alice");
    let limits = Limits { functions: Some(1), ..Limits::default() };
    let set = cluster.client().set_limits(account, &limits).await.unwrap();
    assert_eq!((set.set.functions, set.in_effect.functions, set.used.functions), (Some(1), Some(1), Some(0)));
    alice.put_function(cluster.name("a-1"), &small()).await.unwrap();
    let refused = alice.put_function(cluster.name("a-2"), &small()).await.unwrap_err();
    assert!(
        refused.status() == Some(409) && refused.to_string().contains("at most 1 functions"),
        "{refused}"
    );
    assert_eq!(status(alice.set_limits(account, &Limits::default()).await), Some(403));
    assert_eq!(status(alice.limits(cluster.name("bob")).await), Some(403));
    bob.put_function(cluster.name("b-1"), &small()).await.unwrap();
}

/// The output of a crash may contain secrets, so accounts that may only invoke the function cannot read it.
async fn only_managers_see_the_output_of_failures(cluster: &Access, bob: &Client) {
    const PRINTED: &str = "faulty crashes at start";
    let [carol, crash] = cluster.names(["carol", "b-crash"]);
    let caller = cluster.client_for(carol).await.unwrap();
    cluster.client().put_grant(carol, crash, &[Action::Invoke]).await.unwrap();
    bob.put_function(crash, &functions::faulty("crash")).await.unwrap();
    let key = cluster.key_for(carol).await.unwrap();
    until("the function is in a crash loop", async || {
        let answer = cluster.invoke(1, &key, crash, "").await?;
        ensure!(answer.status == 502, "{answer:?}");
        ensure!(!format!("{answer:?}").contains(PRINTED), "the caller reads the output: {answer:?}");
        Ok(())
    })
    .await
    .unwrap();
    let described = bob.function(crash).await.unwrap();
    let hidden = caller.function(crash).await.unwrap();
    assert!(described.last_failure.is_some_and(|why| why.contains(PRINTED)));
    assert!(hidden.last_failure.is_some_and(|why| !why.contains(PRINTED)));
    assert!(hidden.spec.env.is_empty());
    let path = format!("/v1/instances?function={crash}&all=true");
    let ended = send(cluster.request(1, Method::GET, &path, Some(&key)));
    let ended = ended.await.unwrap();
    let shown = format!("{ended:?}");
    assert!(ended.status == 200 && shown.contains("failed") && !shown.contains(PRINTED), "{shown}");
}

async fn a_function_gets_a_new_owner(cluster: &Access, alice: &Client, bob: &Client) {
    let [old_owner, new_owner, function, pattern] = cluster.names(["bob", "alice", "b-1", "b-*"]);
    cluster.client().delete_grant(old_owner, pattern).await.unwrap();
    bob.function(function).await.unwrap();
    cluster.client().set_limits(new_owner, &Limits::default()).await.unwrap();
    let given = cluster.client().set_owner(function, new_owner, false).await.unwrap();
    assert_eq!(given.owner, new_owner);
    assert_eq!(status(bob.function(function).await), Some(403));
    alice.delete_function(function, true).await.unwrap();
}

/// The head of the request arrives before the revocation, its body after it.
#[test]
async fn a_request_that_began_before_a_revocation_is_refused() {
    let cluster = SharedCluster::join().await.unwrap();
    let root = cluster.client();
    for (n, take_away) in [(1, "account"), (2, "key"), (3, "role")] {
        let name = cluster.name(&format!("mallory-{take_away}"));
        let backdoor = cluster.name(&format!("backdoor-{take_away}"));
        root.create_account(name, Role::Admin).await.unwrap();
        let key = root.create_key(name, &CreateKey::default()).await.unwrap();
        cluster.await_applied().await.unwrap();
        let body = format!(r#"{{"name":"{backdoor}","role":"admin"}}"#);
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
            "account" => root.delete_account(name).await.unwrap(),
            "key" => root.revoke_key(name, &key.id).await.unwrap(),
            _ => drop(root.set_role(name, Role::User).await.unwrap()),
        }
        stream.write_all(body.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let refused = if take_away == "role" { "HTTP/1.1 403" } else { "HTTP/1.1 401" };
        assert!(answer.starts_with(refused), "{take_away}: {answer}");
        assert_eq!(status(root.account(backdoor).await), Some(404));
    }
}
