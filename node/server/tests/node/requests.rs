//! Who reads which of a function's recent requests.

use anyhow::ensure;
use muster_client::api::{CreateKey, Role};
use muster_client::{Client, Key, RequestFilter};
use muster_testing::wait::until;

use crate::rights::start;

const FUNCTION: &str = r#"{"command":["/bin/false"]}"#;

async fn paths(client: &Client) -> Vec<String> {
    let list = client.recent_requests("f", &RequestFilter::default()).await.unwrap();
    list.requests.into_iter().map(|request| request.path).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_owner_reads_no_earlier_requests() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, http) = start(dir.path()).await;
    root.create_account("heir", Role::Developer).await.unwrap();
    let key = root.create_key("heir", &CreateKey::default()).await.unwrap().key;
    let heir = Client::new([&url], Some(Key::new(&key).unwrap())).unwrap();
    root.put_function("f", &serde_json::from_str(FUNCTION).unwrap()).await.unwrap();
    let send = async |path: &str| {
        assert_eq!(http.post(format!("{url}{path}")).send().await.unwrap().status(), 401);
    };
    send("/function/f/early?token=1").await;
    send("/async-function/f:1/early?token=1").await;
    assert_eq!(paths(&root).await, ["/early", "/early"]);

    root.set_owner("f", "heir", false).await.unwrap();
    let seen = until("the heir reads a later request", || async {
        send("/function/f/late").await;
        let seen = paths(&heir).await;
        ensure!(!seen.is_empty(), "none yet");
        Ok(seen)
    });
    assert!(seen.await.unwrap().iter().all(|path| path == "/late"));
    assert_eq!(paths(&root).await.last().unwrap(), "/early");

    root.delete_function("f", true).await.unwrap();
    root.put_function("f", &serde_json::from_str(FUNCTION).unwrap()).await.unwrap();
    assert!(paths(&root).await.is_empty());

    for (name, limit, status) in [("f", 0, 400), ("f", 1_001, 400), ("none", 1, 404)] {
        let mut filter = RequestFilter::default();
        filter.limit = Some(limit);
        assert_eq!(root.recent_requests(name, &filter).await.unwrap_err().status(), Some(status));
    }
    node.stop().await;
}
