//! Every list can be read page by page.

use std::fmt::Debug;

use http::Method;
use muster_api::{CreateKey, FunctionSpec, Role};
use muster_chaos::cluster::send;
use muster_chaos::{Cluster, Settings, functions};
use muster_client::{Client, List, Request, UsageQuery};
use serde::Serialize;
use serde_json::json;

/// Pages of two give the whole list. `key` is the part of an item that does not change meanwhile.
async fn check<T: Serialize, K: PartialEq + Debug>(client: &Client, list: List<T>, key: impl Fn(&T) -> K) {
    let whole = client.page(&list, None, None).await.unwrap();
    assert!(whole.items.len() > 2 && whole.next.is_none(), "{}", json!(whole.items));
    let mut paged = Vec::new();
    let mut after = None;
    loop {
        let page = client.page(&list, Some(2), after.as_deref()).await.unwrap();
        assert!(page.items.len() == 2 || page.next.is_none() && page.items.len() < 2);
        paged.extend(page.items.iter().map(&key));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(paged, whole.items.iter().map(&key).collect::<Vec<_>>());
}

#[test]
async fn pages_add_up_to_the_whole_list() {
    let cluster = Cluster::start(Settings::shipped().patient()).await.unwrap();
    let client = cluster.client();
    let schedules = serde_json::from_value(json!([{ "name": "s", "cron": "@yearly" }])).unwrap();
    let spec = FunctionSpec { schedules, ..functions::faulty("echo") };
    for name in ["e", "d", "c", "b", "a"] {
        client.create_account(name, Role::User).await.unwrap();
        client.create_key("e", &CreateKey::default()).await.unwrap();
        client.set_secret(name, "value").await.unwrap();
        client.put_function(name, &spec).await.unwrap();
        let keyed = Request::post("").header("idempotency-key".parse().unwrap(), name.parse().unwrap());
        client.invoke(name, keyed).await.unwrap();
        client.restart_function("unused", &functions::command("/never/launched")).await.unwrap();
    }
    check(&client, List::accounts(), |account| account.name.clone()).await;
    check(&client, List::audit(None, None, None), |record| json!(record)).await;
    check(&client, List::decisions(None), |decision| json!(decision)).await;
    check(&client, List::functions(), |function| function.name.clone()).await;
    check(&client, List::instances(None, None, true), |instance| instance.id.clone()).await;
    check(&client, List::invocations(None, None), |invocation| invocation.id.clone()).await;
    check(&client, List::keys("e"), |key| key.id.clone()).await;
    check(&client, List::nodes(), |node| node.id).await;
    check(&client, List::schedules(None), |schedule| schedule.function.clone()).await;
    check(&client, List::secrets(), |secret| secret.name.clone()).await;
    check(&client, List::usage(&UsageQuery::default()), |row| (row.account.clone(), row.function.clone()))
        .await;
    check(&client, List::versions("unused"), |version| json!(version)).await;

    let first = client.page(&List::functions(), Some(2), None).await.unwrap();
    client.delete_function("b", true).await.unwrap();
    let second = client.page(&List::functions(), Some(2), first.next.as_deref()).await.unwrap();
    assert_eq!(second.items[0].name, "c", "a deletion shifts no page");
    for query in ["limit=0", "limit=many", "limit=-1"] {
        let request =
            cluster.request(1, Method::GET, &format!("/v1/functions?{query}"), Some(cluster.root_key()));
        let problem = send(request).await.unwrap().problem.unwrap();
        assert!(problem.status == 400 && problem.detail.contains("limit"), "{problem:?}");
    }
}
