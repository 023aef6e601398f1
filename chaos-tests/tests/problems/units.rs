//! Which requests without a report of units become a problem, and for whom.

use anyhow::{Context, Result, ensure};
use muster_chaos::Cluster;

use super::CURL;
use super::check::with_receivers;
use super::scene::{ANN, Scene, eventually};
use super::steps::Step::{Deploy, Run, Until};

const NINA: &str = "nina";
const OPEN: &str = "command = ['sh', '$PWD/app.sh']\nprotocol = 'stdio'\nunits = ['words']\nscaling.max = 1";
const LIMITED: &str = "command = ['sh', '$PWD/app.sh']\nprotocol = 'stdio'\nunits = ['words']\nscaling.max = 1\n\
                       allowed_paths = ['/paid', '/tokenize', '/sometimes']";
const SETUP: &str = r#"cat >app.sh <<'END'
case $PATH_INFO?$QUERY_STRING in
    /paid* | /sometimes?report) echo 'Muster-Usage: words=2' ;;
    /gift*) echo 'Muster-Usage: words=0' ;;
    /malformed*) echo 'Muster-Usage: words=two' ;;
    /missing*) echo 'Status: 404' ;;
    /logo*) echo 'Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT' ;;
esac >"$MUSTER_HEADERS"
echo text
END
muster accounts create nina --key-file nina.key"#;

/// Healthy requests go first. One instance serves all, so the exact list shows that they were not counted.
#[test(slow, needs(CURL))]
async fn the_owner_sees_the_paths_that_customers_get_for_nothing() {
    let cluster = Cluster::start(with_receivers()).await.unwrap();
    let mut scene = Scene::new(cluster).await.unwrap();
    scene.prepare().await.unwrap();
    scene.perform(&[Run(SETUP), Deploy(OPEN, "--wait"), Run("muster grant nina app")]).await.unwrap();

    let healthy = "for path in paid gift health v1/models logo; do api /function/app/$path; done
                   api /function/app/free -X OPTIONS
                   ! api /function/app/missing";
    let unreported = "for query in a b report c; do api /function/app/sometimes?$query; done
                      api /function/app/malformed -d text
                      muster result $(muster invoke app --path /job --async) --wait";
    run_as(&scene, ANN, "api /function/app/").await.unwrap();
    for line in [healthy, unreported] {
        run_as(&scene, NINA, line).await.unwrap();
    }
    is_listed(&scene, "3 for `/sometimes`, 1 for `/malformed`, 1 for `/job`").await.unwrap();
    for node in scene.cluster.numbers() {
        let problems = scene.client(node, NINA).unwrap().cluster().await.unwrap().problems;
        assert!(problems.iter().all(|problem| problem.code != "units_unreported"), "{problems:?}");
    }
    let shown =
        [Until("ann status | grep '3 for ./sometimes'"), Until("ann logs app 2>&1 | grep '1 for ./job'")];
    scene.perform(&shown).await.unwrap();

    scene.perform(&[Deploy(LIMITED, "--wait")]).await.unwrap();
    scene.await_no_problem(ANN).await.unwrap();
    run_as(&scene, ANN, "api /function/app/own -d text").await.unwrap();
    run_as(&scene, NINA, "api /function/app/tokenize -d text; api /function/app/sometimes").await.unwrap();
    is_listed(&scene, "1 for `/sometimes`").await.unwrap();
}

async fn run_as(scene: &Scene, account: &str, line: &str) -> Result<()> {
    let printed = scene.output(account, line).await?;
    ensure!(printed.is_success, "`{line}` has failed:\n{}", printed.text);
    Ok(())
}

/// Waits until each node shows the owner exactly these counts.
async fn is_listed(scene: &Scene, counts: &str) -> Result<()> {
    for node in scene.cluster.numbers() {
        let shows = || async {
            let problems = scene.client(node, ANN)?.cluster().await?.problems;
            let found = problems.iter().find(|problem| problem.code == "units_unreported");
            let message = &found.with_context(|| format!("{problems:?}"))?.message;
            ensure!(message.contains(&format!("`units`: {counts}. ")), "{message}");
            Ok(())
        };
        eventually(&format!("node {node} lists the paths"), shows).await?;
    }
    Ok(())
}
