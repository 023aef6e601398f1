//! Which grants the owner of a function sees.

use muster_client::api::{AccountGrant, Action, CreateKey, Role};
use muster_client::{Client, Key};

use crate::rights::start;

fn text(grants: &[AccountGrant]) -> String {
    grants.iter().map(|grant| format!("{}/{}", grant.account, grant.pattern)).collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_sees_the_grants_that_cover_its_functions_and_no_others() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, http) = start(dir.path()).await;
    let create = async |name: &str, patterns: &str| {
        root.create_account(name, Role::Developer).await.unwrap();
        for pattern in patterns.split(' ') {
            root.put_grant(name, pattern, &[Action::Invoke, Action::Manage]).await.unwrap();
        }
        let key = root.create_key(name, &CreateKey::default()).await.unwrap().key;
        (Client::new([&url], Some(Key::new(&key).unwrap())).unwrap(), key)
    };
    let (alice, key) = create("alice", "own").await;
    let (bob, _) = create("bob", "s* shop shop-* other").await;
    create("carol", "*").await;
    alice
        .put_function("shop", &serde_json::from_str(r#"{"command":["/bin/false"]}"#).unwrap())
        .await
        .unwrap();
    assert_eq!(text(&alice.function_grants("shop").await.unwrap()), "bob/s* bob/shop carol/*");
    assert_eq!(text(&alice.grants().await.unwrap()), "alice/own bob/s* bob/shop carol/*");
    assert_eq!(root.grants().await.unwrap().len(), 6);
    assert_eq!(bob.function_grants("shop").await.unwrap_err().status(), Some(403));

    let get = async |path: &str| http.get(format!("{url}{path}")).bearer_auth(&key).send().await.unwrap();
    let page = get("/v1/grants?limit=1&after=bob/s*").await;
    assert_eq!(page.headers()["link"], r#"</v1/grants?limit=1&after=bob/shop>; rel="next""#);
    assert_eq!(get("/v1/grants?after=bob").await.status(), 400);

    root.set_owner("shop", "bob", false).await.unwrap();
    assert_eq!(text(&alice.grants().await.unwrap()), "alice/own");
    assert_eq!(bob.function_grants("shop").await.unwrap().len(), 3);
    node.stop().await;
}
