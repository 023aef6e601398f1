//! `muster deploy` against a cluster: it waits for an instance, says why there is none, and changes only what is asked for.

use std::fs;
use std::process::Command;

use muster_chaos::SharedCluster;
use muster_chaos::cluster::programs;

#[test]
async fn a_deployment_shows_whether_the_function_starts() {
    let cluster = SharedCluster::join().await.unwrap();
    let tried = cluster.name("tried");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("function.toml");
    let faulty = programs::built().join("faulty");
    let works = format!("command = [{faulty:?}]\n[env]\nMODE = \"echo\"\n");
    for (settings, status, reported) in [
        // Nothing runs without a request, so one instance is started for the answer.
        (works.clone(), 0, "created, version 1"),
        (works.clone(), 0, "is unchanged, version 1"),
        // The instance of version 1 says nothing about version 2.
        (format!("memory_mb = 65\n{works}"), 0, "deployed, version 2"),
        ("command = [\"/no/such/program\"]\n".to_owned(), 1, "/no/such/program"),
        ("command = [\"false\"]\n".to_owned(), 1, "exit"),
        ("command = [\"sleep\", \"60\"]\nstartup_timeout_ms = 1500\n".to_owned(), 1, "not ready within"),
        (works.clone(), 0, "deployed, version 6"),
    ] {
        fs::write(&file, format!("name = \"{tried}\"\ncpu_millis = 20\n{settings}")).unwrap();
        let mut command = Command::new(programs::built().join("muster"));
        command.env("MUSTER_URL", cluster.url(2)).env("MUSTER_KEY", cluster.root_key());
        let ran = command.args(["deploy", "--wait"]).current_dir(dir.path()).output().unwrap();
        let stderr_text = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(status), "{settings}: {stderr_text}");
        assert!(stderr_text.contains(reported), "{settings}: {stderr_text}");
        let instances = cluster.client().instances(Some(tried)).await.unwrap();
        let version = cluster.client().function(tried).await.unwrap().version;
        let ready = instances.iter().any(|one| one.phase == "ready" && one.version == version);
        assert_eq!(ready, status == 0, "{settings}: {instances:?}");
    }
}
