//! A function keeps the image with which it was deployed, until it is deployed again.

use std::process::Command;

use anyhow::ensure;
use muster_chaos::cluster::programs;
use muster_chaos::{Cluster, Engine, Settings};
use muster_testing::DOCKER;
use muster_testing::wait::until;

fn docker(words: &[&str]) -> String {
    let output = Command::new("docker").args(words).output().unwrap();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// An image tag on this host, removed on drop.
struct TemporaryTag(String);

impl TemporaryTag {
    /// Tags a new, unique image and returns its id.
    fn build(&self, from: &str, variable: &str) -> String {
        let container = docker(&["create", "--pull=never", from]);
        let id = docker(&["commit", "--change", &format!("ENV {variable}"), &container, &self.0]);
        docker(&["rm", &container]);
        id
    }
}

impl Drop for TemporaryTag {
    fn drop(&mut self) {
        let removed = Command::new("docker").args(["rmi", "--force", &self.0]).output();
        assert!(std::thread::panicking() || removed.is_ok_and(|output| output.status.success()));
    }
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_rebuilt_image_is_used_after_the_next_deployment() {
    let image = programs::image();
    let cluster = Cluster::start(Settings::default().engine(Engine::Docker)).await.unwrap();
    let tag = TemporaryTag(format!("muster-chaos-rebuilt:{}", cluster.id()));
    let mut spec = muster_chaos::functions::command("unused");
    spec.command = None;
    spec.image = Some(tag.0.clone());
    spec.scaling.min = 1;
    spec.env.insert("MODE".to_owned(), "echo".to_owned());
    let client = cluster.client();
    let instances = || {
        let label = format!("label=muster.cluster={}", cluster.id());
        let filters = ["ps", "--quiet", "--filter", &label, "--filter", "label=muster.function=f"];
        docker(&filters).lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let runs = async |want: &str| {
        let running = || async {
            let instances = instances();
            ensure!(instances.len() == 1, "{instances:?}");
            // During a rollout, the container may be gone by now.
            let found =
                Command::new("docker").args(["inspect", "--format", "{{.Image}}", &instances[0]]).output()?;
            ensure!(found.stdout.trim_ascii() == want.as_bytes(), "{want} does not run: {found:?}");
            Ok(())
        };
        until("one instance of the wanted image is running", running).await.unwrap();
    };

    let first = tag.build(image, "BUILD=1");
    assert_eq!(client.put_function("f", &spec).await.unwrap().1.version, 1);
    runs(&first).await;
    let second = tag.build(image, "BUILD=2");
    // New instances still use the old image.
    let old = instances().remove(0);
    docker(&["kill", &old]);
    let replaced = || async {
        ensure!(!instances().contains(&old), "{old} still runs");
        ensure!(!instances().is_empty(), "no new instance has started");
        Ok(())
    };
    until("another instance runs", replaced).await.unwrap();
    runs(&first).await;
    assert_eq!(client.put_function("f", &spec).await.unwrap().1.version, 2);
    runs(&second).await;
    assert_eq!(client.put_function("f", &spec).await.unwrap().1.version, 2);
    assert_eq!(client.restart_function("f", &spec).await.unwrap().1.version, 3);
}
