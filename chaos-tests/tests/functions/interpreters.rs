//! Apps on a host whose Python changes.

use anyhow::ensure;
use muster_api::ClusterProblem;
use muster_chaos::Settings;
use muster_testing::wait::until;
use tempfile::TempDir;

use super::projects::{Desk, PYTHON, PYTHON_HANDLER};

/// Responds whether the host's packages are on its path, and on that of a child process.
const HANDLER: &str = "import site, subprocess
def handle(event, context):
    child = subprocess.check_output(['python3', '-c', 'import site; print(len(site.PREFIXES))'])
    return [len(site.PREFIXES) > 1, int(child) > 1]";
const PROJECT: [(&str, &str); 2] = [("function.toml", PYTHON_HANDLER), ("handler.py", HANDLER)];

async fn await_problems(desk: &Desk, codes: &[&str]) -> Vec<ClusterProblem> {
    let check = || async {
        let status: muster_api::Cluster = desk.cluster.get(1, "/v1/cluster").await?;
        let mut problems = status.problems;
        problems.retain(|problem| problem.code.starts_with("interpreter_"));
        ensure!(
            problems.iter().map(|problem| problem.code.as_str()).eq(codes.iter().copied()),
            "{problems:?}"
        );
        anyhow::Ok(problems)
    };
    until("the problems are the expected ones", check).await.unwrap()
}

#[test(needs(PYTHON))]
async fn a_new_version_does_not_see_the_hosts_packages() {
    let desk = Desk::shared().await;
    assert_eq!(desk.up(desk.cluster.name("a"), &PROJECT).0, "[false, false]");
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for several periodic checks"]
async fn a_stored_version_keeps_its_python_and_is_a_problem_without_it() {
    let tools = TempDir::new().unwrap();
    let path = tools.path().to_str().unwrap();
    let desk = Desk::with(Settings::shipped().env("PATH", path)).await;
    let ask =
        |what: &str| desk.shell(&format!("python3 -c 'import os, sys; print({what})'")).0.trim().to_owned();
    let python = ask("os.path.realpath(sys.executable)");
    let minor = ask("sys.version_info.minor");
    desk.shell(&format!("ln -s {python} {path}/python3"));
    desk.write("a", &[(&format!("_fast.cpython-3{minor}-x86_64-linux-gnu.so"), "")]);
    assert_eq!(desk.up("a", &PROJECT).0, "[false, false]");

    // The operating system is upgraded. The new Python runs nothing, so only the old one can respond.
    desk.cluster.kill(1).unwrap();
    desk.write(".", &[("later", "#!/bin/sh\n[ \"$1\" = --version ] && echo Python 3.29.0")]);
    let install_old = format!("ln -s {python} {path}/python3.{minor}");
    desk.shell(&format!("rm {path}/python3; cp later {path}/python3; {install_old}"));
    desk.cluster.restart(1).await.unwrap();
    assert_eq!(desk.shell("muster invoke a -X GET").0.trim(), "[false, false]");
    await_problems(&desk, &[]).await;

    desk.shell(&format!("rm {path}/python3.{minor}"));
    let name = format!("Python 3.{minor}");
    let problems = await_problems(&desk, &["interpreter_missing"]).await;
    assert!(problems[0].message.contains(&name), "{problems:?}");
    assert_eq!(problems[0].function.as_deref(), Some("a"));
    assert_eq!(desk.shell("muster invoke a -X GET").0.trim(), "[false, false]", "its instance still runs");
    desk.cluster.restart(1).await.unwrap();
    let (_, refusal) = desk.shell("! muster invoke a -X GET");
    assert!(refusal.contains(&name), "{refusal}");

    desk.shell(&install_old);
    await_problems(&desk, &[]).await;
}
