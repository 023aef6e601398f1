//! Runs the `sh` blocks of the README and the guides, as a reader pastes them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::ensure;
use muster_chaos::cluster::programs;
use muster_chaos::{Cluster, Settings};
use muster_testing::Need;
use muster_testing::wait::until;

use super::{done, shell};

/// A page, and for each of its blocks a part of the last line that it prints.
type Page = (&'static str, &'static [&'static str]);

const PAGES: [Page; 18] = [
    ("README.md", &["Hello, Ada!"]),
    ("docs/guides/functions.md", &["HELLO", "olleh"]),
    ("docs/guides/web-app.md", &["You asked for /cart"]),
    ("docs/guides/volumes.md", &["milk tea"]),
    ("docs/guides/jobs.md", &["Hello, Ada!", "Hello, Grace!", "Hello, team!"]),
    // Either version may serve the alias.
    ("docs/guides/versions.md", &["Hello, Ada!", ", Ada!", "Hello, Ada!"]),
    ("docs/guides/from-openfaas.md", &[r#""provider":"muster""#]),
    ("docs/guides/apply.md", &["Hello, Ada!", "no changes, 3 unchanged", "to delete, 3 unchanged"]),
    ("docs/guides/configuration.md", &["first-token", "second-token"]),
    ("docs/guides/environments.md", &["test first", "live first"]),
    ("docs/guides/teams.md", &["developer", "dan", "protected", "refused"]),
    ("docs/guides/owners.md", &["`orders` belongs to", "no warning"]),
    ("docs/guides/units.md", &["units,count,6,words,0.0000006,0.0000036"]),
    ("docs/guides/commands.md", &["HELLO", "the old version serves", "looking for mail"]),
    ("docs/guides/services.md", &["Ada Grace"]),
    ("docs/guides/tenants.md", &["ada: milk tea"]),
    ("docs/guides/undelete.md", &["milk tea"]),
    ("docs/guides/agents.md", &["env.GREETING"]),
];
/// So many of the first pages need what those before them have deployed.
const CONNECTED: usize = 8;
const FROM_LAMBDA: Page = ("docs/guides/from-lambda.md", &[r#"{"got": {"name": "Ada"}}"#]);
/// It needs a broker, so its test is in `chaos-tests/interop/test_connectors.py`.
const CONNECTORS: &str = "docs/guides/connectors.md";
/// It needs real models, so its test is in `chaos-tests/interop/test_models.py`.
const MODELS: &str = "docs/guides/models.md";
/// It needs DBOS and PostgreSQL, so its test is in `chaos-tests/interop/test_workflows.py`.
const WORKFLOWS: &str = "docs/guides/workflows.md";
/// It needs `jupyterlab`, so its test is in `chaos-tests/interop/test_private_copies.py`.
const PRIVATE_COPIES: &str = "docs/guides/private-copies.md";
/// It needs images, so its test is in `compose`.
pub(super) const COMPOSE: &str = "docs/guides/compose.md";
const FIRST_WEEK: &str = "docs/guides/first-week.md";
/// It starts a cluster of its own, so its test is in `local_cluster`.
pub(crate) const LOCAL_CLUSTER: &str = "docs/guides/local-cluster.md";

pub(crate) fn sh_blocks(page: &str) -> Vec<String> {
    let text = fs::read_to_string(programs::repository().join(page)).unwrap();
    text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).map(str::to_owned).collect()
}

#[test]
fn every_guide_has_a_test() {
    let files = fs::read_dir(programs::repository().join("docs/guides")).unwrap();
    let guides = files.map(|file| format!("docs/guides/{}", file.unwrap().file_name().display()));
    let pages: BTreeSet<String> = guides.chain(["README.md".to_owned()]).collect();
    let tested = PAGES.iter().map(|page| page.0).chain([
        FROM_LAMBDA.0,
        FIRST_WEEK,
        LOCAL_CLUSTER,
        CONNECTORS,
        MODELS,
        WORKFLOWS,
        PRIVATE_COPIES,
        COMPOSE,
    ]);
    assert_eq!(pages, tested.map(str::to_owned).collect());
}

#[test(needs(Need::program("python3"), Need::program("curl")))]
async fn the_first_examples_work_when_pasted() {
    paste_all(&PAGES[..CONNECTED]).await;
}

#[test(needs(Need::program("python3"), Need::program("curl")))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn the_other_examples_work_when_pasted() {
    paste_all(&PAGES[CONNECTED..]).await;
}

async fn paste_all(pages: &[Page]) {
    let cluster = Cluster::start(Settings::default().patient()).await.unwrap();
    for page in pages {
        paste(&cluster, *page);
    }
}

#[test(needs(Need::program("python3"), Need::program("aws")))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn the_lambda_example_works_when_pasted() {
    paste(&Cluster::start(Settings::default().nodes(1)).await.unwrap(), FROM_LAMBDA);
}

fn paste(cluster: &Cluster, (page, last_lines): Page) {
    let dir = tempfile::tempdir().unwrap();
    // As `local-cluster.sh` writes it.
    let env = format!(
        "export MUSTER_URL={},{} MUSTER_KEY={}\n",
        cluster.url(1),
        cluster.url(1),
        cluster.root_key()
    );
    fs::create_dir(dir.path().join(".local-cluster")).unwrap();
    fs::write(dir.path().join(".local-cluster/env"), env).unwrap();
    // The guides assume a connected shell, and the README connects it.
    let connect = if page == "README.md" { "" } else { "source .local-cluster/env\n" };
    let blocks = sh_blocks(page);
    assert_eq!(blocks.len(), last_lines.len(), "{page}");
    for (block, wanted) in blocks.iter().zip(last_lines) {
        let printed = run(dir.path(), &format!("{connect}{block}"));
        assert!(printed.lines().last().is_some_and(|line| line.contains(wanted)), "{block}\n{printed}");
    }
}

fn run(dir: &Path, lines: &str) -> String {
    let mut command = shell(dir, lines);
    // An old AWS CLI ignores the endpoint in the example, and must not reach AWS. Nothing can listen at port 0.
    command.envs([("https_proxy", "http://127.0.0.1:0"), ("AWS_EC2_METADATA_DISABLED", "true")]);
    done(&command.output().unwrap()).0
}

/// For each block of the first week: what happens before it, a command that shows its effect, and what that prints.
const STEPS: [(&str, &str, &str); 10] = [
    // The lines that `up` prints can be pasted.
    ("", "muster up hello | sh", "Hello, Ada!\nHello, Ada!\n"),
    ("", "muster invoke hello -d Ada", "Hi, Ada!"),
    ("", "muster invoke hello -d Ada", "Hello, Ada!"),
    (
        "echo 'def handle(event, context): raise Exception(\"no database\")' >hello/handler.py
        muster up hello
        ! muster invoke hello",
        "muster logs hello --tail 20",
        "no database",
    ),
    (
        "echo 'import os' >hello/handler.py
        echo 'def handle(*_): return open(os.environ[\"MUSTER_SECRETS_DIR\"] + \"/db-password\").read()' >>hello/handler.py",
        "muster invoke hello",
        "correct horse",
    ),
    ("", "muster result $(muster schedule run hello nightly) --wait", "correct horse"),
    ("", "muster calls hello", "succeeded"),
    (
        "",
        "muster invoke hello --key-file dave.key && ! muster delete hello --force --key-file dave.key",
        "correct horse",
    ),
    ("", "muster usage --account dave", "hello"),
    (
        "",
        "url=$(muster up hello | grep -o 'http://[^ ]*/function/hello' | head -n 1)
        digest=$(python3 -c 'import hmac; print(hmac.new(b\"it is secret\", b\"{}\", \"sha256\").hexdigest())')
        curl --silent --data {} --header \"X-Hub-Signature-256: sha256=$digest\" $url",
        "correct horse",
    ),
];

#[test(slow, needs(Need::program("python3"), Need::program("curl")))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn each_step_of_the_first_week_has_its_effect() {
    let cluster = Cluster::start(Settings::default().nodes(1)).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("root.key"), cluster.root_key()).unwrap();
    run(dir, &format!("muster login {} <root.key", cluster.url(1)));
    let blocks = sh_blocks(FIRST_WEEK);
    assert_eq!(blocks.len(), STEPS.len());
    for (block, (before, look, wanted)) in blocks.iter().zip(STEPS) {
        run(dir, before);
        let printed = run(dir, block);
        if block.contains("muster statement") {
            let (_, statement) = printed.split_once("Account dave").unwrap();
            assert!(statement.contains("invocations"), "nothing was charged: {printed}");
        }
        let has_effect = || async {
            let printed = run(dir, look);
            ensure!(printed.contains(wanted), "{printed}");
            Ok(())
        };
        until(block, has_effect).await.unwrap();
    }
}
