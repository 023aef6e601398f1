//! What dry runs cost a node and its other accounts.

use muster_client::api::{Action, Change, CreateKey, DryRun, Role};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::rights::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_response_grows_in_proportion_to_the_request() {
    const COUNT: usize = 300;
    let dir = tempfile::tempdir().unwrap();
    let (node, _, root, _) = start(dir.path()).await;
    let name = || "erin".to_owned();
    let grant = |number| Change::PutGrant {
        name: name(),
        pattern: format!("f{number}"),
        actions: vec![Action::Invoke],
    };
    let mut changes = vec![Change::CreateAccount { name: name(), role: Role::User }];
    for number in 1..=COUNT {
        let plan = json!({"model": "per_invocation", "currency": "EUR", "prices": {"gib_second": number.to_string()},
            "from": format!("{}-01-01T00:00:00Z", 2100 + number)});
        changes.push(Change::PutPlan { name: "team".into(), plan: serde_json::from_value(plan).unwrap() });
        changes.push(Change::SetRole { name: name(), role: [Role::User, Role::Invoker][number % 2] });
        changes.push(grant(number));
    }
    changes.push(grant(1));
    let mut effects = root.dry_run(&DryRun { changes }).await.unwrap().effects;
    let bytes = serde_json::to_vec(&effects).unwrap().len();
    assert!(bytes < 1000 * effects.len(), "{bytes} bytes");
    assert_eq!(effects.pop().unwrap().after, None, "a repeated grant has no effect");
    assert_eq!(effects.iter().find(|effect| effect.before == effect.after), None);
    for (effect, grants) in [(&effects[6], 2), (effects.last().unwrap(), COUNT)] {
        let whole = effect.after.as_ref().unwrap();
        assert_eq!((whole["grants"].as_object().unwrap().len(), &whole["role"]), (grants, &json!("user")));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_account_leaves_room_for_others() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, root, _) = start(dir.path()).await;
    root.create_account("slow", Role::Developer).await.unwrap();
    let key = root.create_key("slow", &CreateKey::default()).await.unwrap().key;
    let address = url.trim_start_matches("http://");
    let head = format!(
        "POST /v1/dry-run HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {key}\r\nContent-Length: 2\r\n\r\n"
    );
    let mut waiting = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        waiting.push(stream);
        root.dry_run(&DryRun::default()).await.unwrap();
    }
    for stream in &mut waiting {
        stream.write_all(b"{}").await.unwrap();
    }
    for mut stream in waiting {
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200", "parallel runs of one account wait for each other");
    }
    node.stop().await;
}
