//! What each account learns about an accessory that fails.

use anyhow::ensure;
use muster_testing::wait::until;
use serde_json::{Value, json};

use super::protection::Company;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_accessory_fails_the_deployment_and_only_managers_read_its_output() {
    let dir = tempfile::tempdir().unwrap();
    let company = Company::new(dir.path()).await;
    let db = json!({"command": ["/bin/sh", "-c", "printf '%s-%s\\n' bad option >&2; exit 3"], "port": 5432});
    company
        .ok("ann", "PUT /v1/functions/shop", json!({"command": ["/bin/false"], "accessories": {"db": db}}))
        .await;
    company.ok("root", "PUT /v1/accounts/dan/grants/shop*", json!({"actions": ["invoke"]})).await;
    let failed = until("the deployment has failed", || async {
        let shop = company.ok("ann", "GET /v1/functions/shop", Value::Null).await;
        ensure!(shop["health"] == "release_failed", "{shop}");
        Ok(shop)
    })
    .await
    .unwrap();
    assert_eq!(failed["waits_for"], "shop-db");
    assert!(failed["last_failure"].to_string().contains("bad-option"), "{failed}");
    let listed = company.ok("ann", "GET /v1/functions?app=shop", Value::Null).await;
    assert_eq!(listed[1]["spec"]["accessory_of"], "shop");

    let shown = company.ok("dan", "GET /v1/functions/shop", Value::Null).await;
    assert!(!shown.to_string().contains("option"), "{shown}");
    assert_eq!(company.send("dan", "GET /v1/functions/shop-db", String::new()).await.0, 403);
    for (function, is_covered) in [("shop", true), ("shop-db", false)] {
        let grants = company.ok("root", &format!("GET /v1/functions/{function}/grants"), Value::Null).await;
        assert_eq!(grants.to_string().contains("shop*"), is_covered, "{grants}");
    }
    assert_eq!(company.send("ann", "DELETE /v1/functions/shop-db?force=true", String::new()).await.0, 409);
    company.node.stop().await;
}
