//! Logs of instances, read through other nodes: past and new lines, of ended instances, and while a node is down.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use muster_api::{Action, EditFunction, LogLine};
use muster_chaos::{Access, Cluster, Settings, SharedCluster, functions};
use muster_client::{Client, LogQuery, Logs};
use muster_testing::wait::{DEADLINE, done, until};

/// All lines, as returned by one node.
async fn all(client: &Client, function: &str, query: LogQuery) -> anyhow::Result<Vec<LogLine>> {
    let mut logs = client.logs(function, &query).await?;
    let mut lines = Vec::new();
    while let Some(line) = logs.next().await? {
        lines.push(line);
    }
    Ok(lines)
}

/// The next line of an instance, without the message at its start.
async fn next(logs: &mut Logs) -> LogLine {
    loop {
        let line = done(logs.next()).await.unwrap().expect("more lines");
        if line.stream != "muster" && !line.text.starts_with("listening on") {
            return line;
        }
    }
}

async fn print(cluster: &Access, n: u64, function: &str, text: &str) -> String {
    let target = format!("{function}?print={text}");
    let answer = cluster.invoke(n, cluster.root_key(), &target, "").await.unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.instance.unwrap()
}

fn stderr_text(lines: &[LogLine], text: &str) -> bool {
    lines.iter().any(|line| line.text == text)
}

async fn readers(cluster: &Cluster) -> anyhow::Result<u64> {
    let mut all = 0;
    for n in cluster.numbers() {
        all += cluster.metric(n, "muster_log_readers").await?;
    }
    Ok(all)
}

#[test]
async fn any_node_returns_the_lines_of_all_instances_to_authorized_accounts() {
    let cluster = SharedCluster::join().await.unwrap();
    let [writer, other] = cluster.names(["writer", "other"]);
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    // One instance on each node.
    spec.scaling.min = 3;
    admin.put_function(writer, &spec).await.unwrap();
    admin.put_function(other, &functions::faulty("echo")).await.unwrap();
    admin.wait_ready(writer, DEADLINE).await.unwrap();
    let invoker = cluster.client_for(cluster.name("invoker")).await.unwrap();
    let manager = cluster.client_for(cluster.name("manager")).await.unwrap();
    admin.put_grant(cluster.name("invoker"), writer, &[Action::Invoke]).await.unwrap();
    admin.put_grant(cluster.name("manager"), writer, &[Action::Manage]).await.unwrap();
    cluster.await_applied().await.unwrap();
    let hosts: BTreeSet<u64> = admin.instances(Some(writer)).await.unwrap().iter().map(|i| i.node).collect();
    assert_eq!(hosts.len(), 3, "{hosts:?}");

    let mut wrote = BTreeSet::new();
    for (number, node) in [1, 2, 3].into_iter().enumerate() {
        wrote.insert(print(&cluster, node, writer, &format!("line{number}")).await);
    }
    for node in cluster.numbers() {
        let described = || async {
            let lines = all(&cluster.client_at(node), writer, LogQuery::default()).await?;
            for number in 0..3 {
                for stream in ["stdout", "stderr"] {
                    let text = format!("line{number} on {stream}");
                    let line = lines.iter().find(|l| l.text == text).with_context(|| text.clone())?;
                    ensure!(
                        line.stream == stream && wrote.contains(line.instance.as_ref().unwrap()),
                        "{line:?}"
                    );
                }
            }
            ensure!(lines.is_sorted_by(|one, two| one.time <= two.time), "{lines:?}");
            Ok(lines)
        };
        let lines = until("the node returns all lines", described).await.unwrap();

        let one = lines.iter().find(|line| line.text == "line1 on stdout").unwrap();
        let of_one =
            LogQuery { instance: one.instance.clone(), since: Some(one.time.clone()), follow: false };
        let some = all(&cluster.client_at(node), writer, of_one).await.unwrap();
        assert!(some.iter().all(|line| line.instance == one.instance), "{some:?}");
        assert!(stderr_text(&some, "line1 on stdout") || stderr_text(&some, "line1 on stderr"), "{some:?}");
    }

    assert!(stderr_text(&all(&manager, writer, LogQuery::default()).await.unwrap(), "line0 on stdout"));
    for (client, function, status) in [(&invoker, writer, 403), (&manager, other, 403), (&admin, "none", 404)]
    {
        let refused = client.logs(function, &LogQuery::default()).await.unwrap_err();
        assert_eq!(refused.status(), Some(status), "{function}: {refused}");
    }
    let bad = LogQuery { instance: Some("i-1".into()), ..LogQuery::default() };
    assert_eq!(admin.logs(writer, &bad).await.unwrap_err().status(), Some(400));

    // The new owner of a reused name cannot read the old function's lines.
    admin.delete_function(writer, true).await.unwrap();
    admin.put_function(writer, &functions::faulty("echo")).await.unwrap();
    cluster.await_applied().await.unwrap();
    let lines = all(&cluster.client_at(2), writer, LogQuery::default()).await.unwrap();
    assert!(!lines.iter().any(|line| line.text.starts_with("line")), "{lines:?}");
}

#[test]
#[ignore = "left to .ci/full: depends on real leases and failure detection"]
async fn followed_logs_include_new_instances_and_report_missing_nodes() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let admin = cluster.client();
    let mut spec = functions::faulty("echo");
    spec.scaling.max = 1;
    spec.scaling.window_ms = 500;
    spec.scaling.keep_alive_ms = 0.into();
    admin.put_function("brief", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();

    let following = LogQuery { follow: true, ..LogQuery::default() };
    let mut follower = cluster.client_at(3).logs("brief", &following).await.unwrap();
    let mut instances = BTreeSet::new();
    for text in ["first", "second"] {
        instances.insert(print(&cluster, 1, "brief", text).await);
        let mut two = [next(&mut follower).await.text, next(&mut follower).await.text];
        two.sort();
        assert_eq!(two, [format!("{text} on stderr"), format!("{text} on stdout")]);
        let gone = || async {
            let left = admin.instances(Some("brief")).await?;
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        };
        until("it is scaled to zero", gone).await.unwrap();
    }
    assert_eq!(instances.len(), 2, "{instances:?}");
    // Both instances have ended, but their lines are kept.
    let lines = all(&cluster.client_at(2), "brief", LogQuery::default()).await.unwrap();
    assert!(stderr_text(&lines, "first on stdout") && stderr_text(&lines, "second on stderr"), "{lines:?}");

    // A closed connection is noticed even if there are no new lines.
    assert_eq!(readers(&cluster).await.unwrap(), 1);
    drop(follower);
    let left = || async {
        let left = readers(&cluster).await?;
        ensure!(left == 0, "{left} readers");
        Ok(())
    };
    until("the closed connection is noticed", left).await.unwrap();

    let ended = admin.instances(Some("brief")).await.unwrap();
    assert!(ended.is_empty());
    let host = cluster.instances_ever("brief").await.unwrap()[0].node;
    let asked = *cluster.others(host).first().unwrap();
    let mut follower = cluster.client_at(asked).logs("brief", &following).await.unwrap();
    // Lines that are not read before the kill would arrive after the restart.
    for text in ["first", "first", "second", "second"] {
        let line = next(&mut follower).await;
        assert!(line.text.starts_with(text), "{line:?}");
    }
    cluster.kill(host).unwrap();
    let named = || async {
        let lines = all(&cluster.client_at(asked), "brief", LogQuery::default()).await?;
        let remark = lines.iter().find(|line| line.stream == "muster").context("no remark")?;
        ensure!(remark.node == host && remark.instance.is_none(), "{remark:?}");
        Ok(())
    };
    until("the missing node is reported", named).await.unwrap();
    let remark = async {
        loop {
            let line = follower.next().await.unwrap().expect("the stream continues");
            if line.stream == "muster" {
                return line;
            }
        }
    };
    assert_eq!(done(remark).await.node, host);
    // The stream continues with lines of the other nodes, and of this one after its restart.
    cluster.restart(host).await.unwrap();
    print(&cluster, asked, "brief", "third").await;
    let line = next(&mut follower).await;
    assert!(line.text.starts_with("third on"), "{line:?}");
}

/// Each way to deploy leaves its outcome in the log of the node that was asked.
async fn deployments_are_logged_with_their_ids(cluster: &Cluster) {
    let client = cluster.client_at(1);
    client.put_function("noted", &functions::command("/first")).await.unwrap();
    let if_revision = client.function_settings("noted").await.unwrap().revision;
    let spec = Some(functions::command("/second"));
    client
        .edit_function("noted", &EditFunction { if_revision, spec, ..EditFunction::default() })
        .await
        .unwrap();
    client.roll_back("noted", Some(1)).await.unwrap();
    for version in 1..=3 {
        let span = format!("deployment{{function=noted account=root version={version}}}");
        cluster.await_log_line(1, &[&span, "the deployment was committed"]).await.unwrap();
    }
    client.roll_back("noted", Some(9)).await.unwrap_err();
    let refused = ["deployment{function=noted account=root}", "the deployment has failed", "code="];
    cluster.await_log_line(1, &refused).await.unwrap();
}

#[test]
async fn followed_logs_end_after_a_revocation_and_at_shutdown() {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    deployments_are_logged_with_their_ids(&cluster).await;
    let admin = cluster.client();
    admin.put_function("writer", &functions::faulty("echo")).await.unwrap();
    let manager = cluster.client_for("manager").await.unwrap();
    admin.put_grant("manager", "writer", &[Action::Manage]).await.unwrap();
    cluster.await_applied().await.unwrap();
    let following = LogQuery { follow: true, ..LogQuery::default() };
    let mut theirs = manager.logs("writer", &following).await.unwrap();
    let mut ours = cluster.client_at(2).logs("writer", &following).await.unwrap();
    admin.delete_grant("manager", "writer").await.unwrap();
    assert_eq!(done(theirs.next()).await.unwrap(), None);

    cluster.terminate(2).unwrap();
    cluster.ended(2).await.unwrap();
    let log = cluster.log(2);
    assert!(
        !log.contains("aborting connections that are still open after the shutdown's grace period"),
        "the shutdown waited for the reader: {log}"
    );
    assert!(done(ours.next()).await.is_ok_and(|line| line.is_none()));
}
