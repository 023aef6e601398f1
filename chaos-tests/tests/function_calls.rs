//! Functions that invoke other functions, on both engines.

use anyhow::{Result, ensure};
use muster_api::{Action, FunctionSpec};
use muster_chaos::cluster::programs;
use muster_chaos::{Access, Cluster, Engine, Settings, SharedCluster, functions};
use muster_testing::DOCKER;
use muster_testing::wait::{DEADLINE, until};

fn function(image: Option<&str>, mode: &str) -> FunctionSpec {
    match image {
        Some(image) => functions::faulty_image(image, mode),
        None => functions::faulty(mode),
    }
}

/// What `caller` says when it asks for a path.
async fn ask(cluster: &Access, n: u64, path: &str) -> Result<String> {
    let answer = cluster.invoke(n, cluster.root_key(), cluster.name(&format!("caller/{path}")), "").await?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(String::from_utf8(answer.body.to_vec())?)
}

async fn check_call_permissions(cluster: &Access, image: Option<&str>) {
    let [account, caller, resize, other, forbidden] =
        cluster.names(["alice", "caller", "resize", "other", "forbidden"]);
    let client = cluster.client();
    let alice = cluster.client_for(account).await.unwrap();
    for pattern in [caller, resize] {
        client.put_grant(account, pattern, &[Action::Manage, Action::Invoke]).await.unwrap();
    }
    for name in [resize, other, forbidden] {
        client.put_function(name, &function(image, "echo")).await.unwrap();
    }
    let mut spec = FunctionSpec { calls: vec![resize.into(), forbidden.into()], ..function(image, "reach") };
    let refused = alice.put_function(caller, &spec).await.unwrap_err();
    assert!(
        refused.status() == Some(403) && refused.to_string().contains(&format!("`{forbidden}`")),
        "{refused}"
    );
    spec.calls.pop();
    spec.concurrency = 8;
    spec.scaling.min = 1;
    alice.put_function(caller, &spec).await.unwrap();
    alice.wait_ready(caller, DEADLINE).await.unwrap();

    let answer = ask(cluster, 2, &format!("call/function/{resize}/a")).await.unwrap();
    assert!(
        answer.starts_with("200 ") && answer.contains(&format!(r#""muster-account":["{account}"]"#)),
        "{answer}"
    );
    for (path, status) in [
        (format!("function/{other}"), "403 "),
        (format!("async-function/{resize}"), "202 "),
        (format!("async-function/{other}"), "403 "),
        (format!("function/{caller}"), "403 "),
        ("v1/functions".to_owned(), "404 "),
        ("metrics".to_owned(), "404 "),
        ("livez".to_owned(), "404 "),
    ] {
        let answer = ask(cluster, 1, &format!("call/{path}")).await.unwrap();
        assert!(answer.starts_with(status), "{path}: {answer}");
    }

    // The right is checked again at each call.
    client.delete_grant(account, resize).await.unwrap();
    let answer = ask(cluster, 3, &format!("call/function/{resize}")).await.unwrap();
    assert!(answer.starts_with("403 "), "{answer}");
    client.put_grant(account, resize, &[Action::Invoke]).await.unwrap();
    let again = || async {
        let answer = ask(cluster, 3, &format!("call/function/{resize}")).await?;
        ensure!(answer.starts_with("200 "), "{answer}");
        Ok(())
    };
    until("it may call again", again).await.unwrap();
}

#[test]
async fn a_process_invokes_the_functions_that_it_names() {
    let cluster = SharedCluster::join().await.unwrap();
    check_call_permissions(&cluster, None).await;
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_container_invokes_the_functions_that_it_names_also_after_a_restart_of_its_node() {
    let image = programs::image();
    let settings = Settings::default().engine(Engine::Docker).set("controller.returning_after_ms", 15_000);
    let cluster = Cluster::start(settings).await.unwrap();
    check_call_permissions(&cluster, Some(image)).await;
    let before = cluster.containers().unwrap();
    cluster.kill_all().unwrap();
    cluster.start_all().await.unwrap();
    let again = || async {
        let answer = ask(&cluster, 1, "call/function/resize").await?;
        ensure!(answer.starts_with("200 "), "{answer}");
        Ok(())
    };
    until("the same container calls again", again).await.unwrap();
    let after = cluster.containers().unwrap();
    assert!(after.iter().any(|container| before.contains(container)), "{before:?} {after:?}");
}
