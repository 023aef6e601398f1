//! What the new owner of a function can read.

use anyhow::ensure;
use muster_client::api::{CreateKey, Role};
use muster_testing::wait::until;
use serde_json::json;

use crate::rights::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admins_read_the_output_from_before_a_transfer() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, http) = start(dir.path()).await;
    let create = async |name: &str, role| {
        root.create_account(name, role).await.unwrap();
        root.create_key(name, &CreateKey::default()).await.unwrap().key
    };
    let admin = create("chief", Role::Admin).await;
    let heir = create("heir", Role::Developer).await;
    // Only the first launch crashes.
    let script = r#"mkdir "$0" && echo mark-"early" && exit 1; while echo mark-"late"; do sleep 0.1; done"#;
    let spec = json!({"command": ["sh", "-c", script, dir.path().join("launched")]});
    root.put_function("f", &serde_json::from_value(spec).unwrap()).await.unwrap();
    let job = http.post(format!("{url}/async-function/f")).bearer_auth(&admin);
    job.send().await.unwrap().error_for_status().unwrap();

    let read = async |key: &str, path: &str| {
        let response = http.get(format!("{url}{path}")).bearer_auth(key).send().await.unwrap();
        response.error_for_status().unwrap().text().await.unwrap()
    };
    let finds = async |key: &str, path: &str, marker: &str| {
        let found = until(path, || async {
            ensure!(read(key, path).await.contains(marker), "no {marker}");
            Ok(())
        });
        found.await.unwrap();
    };
    let logs = "/v1/functions/f/logs";
    finds(&admin, "/v1/functions/f", "mark-early").await;
    finds(&admin, logs, "mark-late").await;
    root.set_owner("f", "heir", false).await.unwrap();
    assert!(!read(&heir, "/v1/functions/f").await.contains("mark-early"));
    finds(&heir, logs, "mark-late").await;
    for path in [logs, "/system/logs?name=f&follow=false", "/v1/instances?all=true"] {
        finds(&admin, path, "mark-early").await;
        assert!(!read(&heir, path).await.contains("mark-early"), "{path}");
    }
    node.stop().await;
}
