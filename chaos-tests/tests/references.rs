//! What was meant for one owner's function does not reach the next owner of its name.

use anyhow::ensure;
use muster_api::{CallState, CreateKey, FunctionSpec, InvocationStatus, Role};
use muster_chaos::{Access, SharedCluster};
use muster_client::{Client, Key, Request};
use muster_testing::wait::until;
use serde_json::json;

async fn developer(cluster: &Access, name: &str) -> Client {
    cluster.client().create_account(name, Role::Developer).await.unwrap();
    let key = cluster.client().create_key(name, &CreateKey::default()).await.unwrap();
    Client::new([cluster.url(1)], Some(Key::new(&key.key).unwrap())).unwrap()
}

fn script(code: &str) -> FunctionSpec {
    let command = ["sh", "-c", code];
    let spec =
        json!({ "command": command, "protocol": "stdio", "public": true, "memory_mb": 64, "cpu_millis": 20 });
    serde_json::from_value(spec).unwrap()
}

async fn ends(client: &Client, id: &str, state: CallState) -> InvocationStatus {
    let ended = until("the invocation has ended", async || {
        let found = client.invocation(id).await?;
        ensure!(found.ended_at.is_some(), "{found:?}");
        Ok(found)
    });
    let ended = ended.await.unwrap();
    assert_eq!(ended.state, state, "{ended:?}");
    ended
}

#[test]
async fn a_reused_name_gets_nothing_until_the_sender_chooses_its_owner() {
    let cluster = SharedCluster::join().await.unwrap();
    let [first, second, feed, orders] = cluster.names(["shop", "other", "feed", "orders"]);
    let shop = developer(&cluster, first).await;
    let other = developer(&cluster, second).await;
    let mut sender = script(&format!(
        "for path in events function/{orders} async-function/{orders}; do curl -si -d card \
         -H \"Authorization: Bearer $MUSTER_KEY\" -H ce-specversion:1.0 -H ce-id:1 -H ce-source:/s -H ce-type:t \
         $MUSTER_URL/$path; done"
    ));
    sender.calls = vec![orders.to_owned()];
    sender.sends_events_to = Some(orders.to_owned());
    sender.on_success = Some(orders.to_owned());
    shop.put_function(orders, &script("cat")).await.unwrap();
    shop.put_function(feed, &sender).await.unwrap();
    shop.delete_function(orders, true).await.unwrap();
    let greedy = FunctionSpec { on_failure: Some(orders.to_owned()), ..script("cat") };
    other.put_function(orders, &greedy).await.unwrap();
    sender.env.insert("RELEASE".into(), "2".into());
    let (_, deployed) = shop.put_function(feed, &sender).await.unwrap();
    assert!(deployed.warning.unwrap().contains("muster retarget"));
    let run = async |each_response_has: &str| {
        cluster.await_applied().await.unwrap();
        let id = shop.invoke_async(feed, Request::post("")).await.unwrap();
        let delivery = ends(&shop, &id, CallState::Succeeded).await.deliveries.remove(0);
        let body = shop.invocation_result(&id).await.unwrap().body.bytes().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&body).matches(each_response_has).count(), 3, "{body:?}");
        delivery
    };

    let held = run(": owner_changed").await;
    let dead = ends(&shop, &held, CallState::Dead).await;
    assert!(dead.deliveries.is_empty() && dead.problem.unwrap().contains("--owner"));
    assert!(other.invocations(None, None, None, None).await.unwrap().is_empty());
    assert_eq!(shop.redrive(&held).await.unwrap_err().status(), Some(409));
    assert_eq!(other.readdress(&held, second).await.unwrap_err().status(), Some(404));
    assert_eq!(other.retarget(feed, orders, second).await.unwrap_err().status(), Some(403));
    assert_eq!(shop.retarget(feed, orders, first).await.unwrap_err().status(), Some(409));

    shop.retarget(feed, orders, second).await.unwrap();
    shop.readdress(&held, second).await.unwrap();
    // Both choices outlast the function.
    other.delete_function(orders, true).await.unwrap();
    other.put_function(orders, &greedy).await.unwrap();
    assert_eq!(shop.function(feed).await.unwrap().warning, None);
    shop.redrive(&held).await.unwrap();
    for id in [held, run("HTTP/1.1 20").await] {
        ends(&other, &id, CallState::Succeeded).await;
    }
}

#[test]
async fn a_queued_request_does_not_follow_a_transfer() {
    let cluster = SharedCluster::join().await.unwrap();
    let [heir, name] = cluster.names(["heir", "slow"]);
    let root = cluster.client();
    let dir = tempfile::tempdir().unwrap();
    root.create_account(heir, Role::Developer).await.unwrap();
    let gate = dir.path().join("open");
    let mut spec = muster_chaos::functions::faulty("echo");
    let start = format!("until [ -e {} ]; do sleep 0.1; done; exec $0", gate.display());
    spec.command = Some([vec!["sh".into(), "-c".into(), start], spec.command.unwrap()].concat());
    root.put_function(name, &spec).await.unwrap();
    let transfer = async {
        let launched = until("the request has caused a launch", async || {
            ensure!(root.function(name).await?.instances.launching > 0);
            Ok(())
        });
        launched.await.unwrap();
        root.set_owner(name, heir, false).await.unwrap();
        std::fs::write(&gate, "").unwrap();
    };
    let (response, ()) = tokio::join!(cluster.invoke(1, cluster.root_key(), name, "card"), transfer);
    let problem = response.unwrap().problem.unwrap();
    assert!(problem.status == 403 && problem.detail.contains("another account"), "{problem:?}");
}
