//! A cluster that was restored with `--paused`.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use http::{HeaderName, HeaderValue};
use muster_api::{CallState, FunctionSpec, SetUsageWebhook};
use muster_chaos::cluster::programs;
use muster_chaos::receiver::Receiver;
use muster_chaos::{Cluster, Settings, functions};
use muster_client::Request;
use muster_testing::wait::{stays, until};
use serde_json::{Value, json};

/// Several periods of the schedule and of the export.
const A_WHILE: Duration = Duration::from_secs(3);

fn run(cluster: &Cluster, program: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(programs::built().join(program));
    command.env("MUSTER_URL", cluster.url(1)).env("MUSTER_KEY", cluster.root_key());
    let output = command.args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
async fn a_paused_restore_holds_all_work_until_it_is_resumed() {
    let settings = Settings::shipped().patient().nodes(1).set("callbacks.allow_private", true);
    let cluster = Cluster::start(settings).await.unwrap();
    let client = cluster.client();
    let receiver = Receiver::start().await.unwrap();
    let schedule = serde_json::from_value(json!({ "name": "tick", "cron": "* * * * * *" })).unwrap();
    client.put_function("job", &functions::faulty("echo")).await.unwrap();
    let scheduled = FunctionSpec { schedules: vec![schedule], ..functions::faulty("echo") };
    client.put_function("scheduled", &scheduled).await.unwrap();
    let export =
        SetUsageWebhook { url: receiver.url.clone(), interval_ms: 1_000, header_secrets: Default::default() };
    client.set_usage_webhook(&export).await.unwrap();
    let with_callback = |path: &str| {
        let url = HeaderValue::try_from(&receiver.url).unwrap();
        Request::post("x").path(path).header(HeaderName::from_static("x-callback-url"), url)
    };
    let running = client.invoke_async("job", with_callback("?work_ms=3000")).await.unwrap();
    let backup = cluster.dir().join("all.backup");
    let backup = backup.to_str().unwrap();
    let config = cluster.config_file(1).to_str().unwrap();
    run(&cluster, "muster", &["cluster", "backup", backup]);
    cluster.kill(1).unwrap();
    cluster.set_data_aside(1).unwrap();
    let report =
        run(&cluster, "muster-node", &["restore", "--paused", "--archive", backup, "--config", config]);
    assert!(report.contains("muster cluster resume"), "{report}");
    receiver.catch_up().await.unwrap();
    let sent_before = receiver.received().len();
    cluster.begin(1).unwrap();
    cluster.await_ready(1).await.unwrap();

    let runs = || async { client.invocations(Some("scheduled"), None, None, None).await.unwrap().len() };
    let runs_before = runs().await;
    let accepted = client.invoke_async("job", with_callback("/")).await.unwrap();
    assert_eq!(cluster.invoke(1, cluster.root_key(), "job", "").await.unwrap().status, 200);
    // The pause is part of the replicated state.
    cluster.restart(1).await.unwrap();
    let held = || async {
        let call = client.invocation(&accepted).await?;
        let view: Value = cluster.get(1, "/v1/cluster").await?;
        ensure!(call.attempts == 0 && view["paused"] == true, "{call:?}, {view}");
        ensure!(runs().await == runs_before, "the schedule ran");
        ensure!(receiver.received().len() == sent_before, "{:?}", receiver.received());
        Ok(())
    };
    stays("nothing runs", A_WHILE, held).await.unwrap();
    let user = cluster.client_for("alice").await.unwrap();
    assert_eq!(user.resume().await.unwrap_err().status(), Some(403));

    for _repeated in 0..2 {
        run(&cluster, "muster", &["cluster", "resume"]);
    }
    let done = || async {
        for id in [&running, &accepted] {
            ensure!(client.invocation(id).await?.state == CallState::Succeeded, "{id} has not run");
        }
        let sent = receiver.received().split_off(sent_before);
        ensure!(sent.iter().any(|request| request.header("x-call-id") == accepted), "no callback");
        ensure!(sent.iter().any(|request| request.body.contains("dev.muster.usage.v1")), "no usage");
        ensure!(runs().await > runs_before, "the schedule has not run");
        Ok(())
    };
    until("the held work is done", done).await.unwrap();
}
