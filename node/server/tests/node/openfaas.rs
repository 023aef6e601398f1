//! The requests of `faas-cli invoke --async`.

use muster_client::api::CreateKey;
use reqwest::Method;
use serde_json::{Value, json};

use crate::rights::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_async_invocation_of_a_public_function_says_why_it_needs_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, http) = start(dir.path()).await;
    for (name, public) in [("open", true), ("closed", false)] {
        let spec = json!({"command": ["/bin/false"], "public": public});
        root.put_function(name, &serde_json::from_value(spec).unwrap()).await.unwrap();
    }
    let at = |name: &str| format!("{url}/async-function/{name}.openfaas-fn");
    let mut details = Vec::new();
    for name in ["open", "closed", "missing"] {
        let problem: Value = http.post(at(name)).send().await.unwrap().json().await.unwrap();
        assert_eq!((&problem["status"], &problem["code"]), (&json!(401), &json!("no_key")), "{name}");
        details.push(problem["detail"].to_string());
    }
    assert!(details[0].contains("even if the function is public"), "{details:?}");
    assert!(details[0].contains("Authorization: Bearer"), "{details:?}");
    assert_eq!(details[1], details[2], "strangers must not learn of private functions");

    let key = root.create_key("root", &CreateKey::default()).await.unwrap().key;
    // `Max-Forwards` stops only OPTIONS and TRACE from being stored.
    for (method, status) in [(Method::POST, 202), (Method::OPTIONS, 204)] {
        let request = http.request(method, at("open")).bearer_auth(&key).header("max-forwards", "0");
        assert_eq!(request.send().await.unwrap().status().as_u16(), status);
    }
    node.stop().await;
}
