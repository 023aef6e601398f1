//! What is checked for every row.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use muster_api::ClusterProblem;
use muster_chaos::cluster::ClusterPermit;
use muster_chaos::{Cluster, Settings};
use muster_testing::wait::stays;
use tokio::runtime::Runtime;

use super::rows::{Audience, Row, Sent};
use super::scene::{ANN, ROOT, Scene, eventually};

/// A problem that is sent at all has arrived this long after it was listed.
pub(super) const SENT_WITHIN: Duration = Duration::from_secs(40);
/// The same for its end.
const END_SENT_WITHIN: Duration = Duration::from_secs(22);
/// Several rounds of the notifier.
const REPEATED_WITHIN: Duration = Duration::from_secs(6);

/// Something that shows problems, besides the API.
struct Place {
    line: &'static str,
    /// What it prints of a problem.
    trace: fn(&ClusterProblem) -> String,
    /// What it prints if there is none.
    all_clear: &'static str,
    /// Whether it has the private problems of the account that looks.
    knows_account: bool,
}

const PLACES: [Place; 6] = [
    Place {
        line: "muster status",
        trace: |problem| problem.message.clone(),
        all_clear: "no problems",
        knows_account: true,
    },
    Place {
        line: "muster cluster status",
        trace: |problem| problem.message.clone(),
        all_clear: " healthy\n",
        knows_account: true,
    },
    Place {
        line: "muster cluster status --strict >/dev/null && echo exit code 0 || echo exit code $?",
        trace: |_| "exit code 1\n".to_owned(),
        all_clear: "exit code 0",
        knows_account: true,
    },
    Place {
        line: "muster-node doctor --config node$NODE.toml",
        trace: |problem| format!(" {}: ", problem.code),
        all_clear: "the cluster has no problem",
        knows_account: false,
    },
    Place {
        line: "api /ui/",
        trace: |problem| format!(">{}</td>", as_html(&problem.message)),
        all_clear: "No problems",
        knows_account: true,
    },
    Place {
        line: "api /metrics | grep -E '^muster_(healthy|problem)'",
        trace: |problem| format!("muster_problem{{code=\"{}\",", problem.code),
        all_clear: "muster_healthy 1",
        knows_account: false,
    },
];

/// Checks all rows at the same time, because they mostly wait. Their clusters start one after the other.
///
/// Each row has a thread, so that neither a panic nor a blocking call of the harness affects the others.
pub(super) fn all(rows: &[Row]) {
    let runtime = &Runtime::new().unwrap();
    let turn = Arc::new(runtime.block_on(ClusterPermit::take()).unwrap());
    let mut failed = Vec::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for row in rows {
            let settings = (row.settings)(with_receivers().nodes(row.nodes));
            let started = runtime.block_on(Cluster::start_in_turn(settings, Arc::clone(&turn)));
            let thread = thread::Builder::new().name(row.code.to_owned());
            let running = thread.spawn_scoped(scope, move || runtime.block_on(passes(row, started)));
            threads.push((row.code, running.unwrap()));
        }
        for (code, running) in threads {
            if !running.join().unwrap_or(false) {
                failed.push(code);
            }
        }
    });
    assert!(failed.is_empty(), "these rows have failed, as printed above: {failed:?}");
}

/// The shipped settings, except that notifications may go to this machine.
pub(super) fn with_receivers() -> Settings {
    Settings::shipped().set("callbacks.allow_private", true)
}

/// Prints the outcome at once, so that it is known even if the test is killed later.
async fn passes(row: &Row, started: Result<Cluster>) -> bool {
    let began = Instant::now();
    let checking = async {
        let mut scene = Scene::new(started.context("the start")?).await?;
        let result = check(row, &mut scene).await;
        result.map_err(|error| anyhow!("{error:#}\n{}", scene.cluster.log_tails()))
    };
    let result = checking.await;
    let seconds = began.elapsed().as_secs();
    match &result {
        Ok(()) => eprintln!("=== {} has passed in {seconds} s", row.code),
        Err(error) => eprintln!("=== {} has FAILED after {seconds} s, in {error:#}", row.code),
    }
    result.is_ok()
}

async fn check(row: &Row, scene: &mut Scene) -> Result<()> {
    scene.prepare().await.context("the preparation")?;
    scene.perform(row.setup).await.context("the setup")?;
    scene.await_no_problem(reader(row)).await.context("the state before the cause")?;

    scene.perform(row.cause).await.context("the cause")?;
    let problem = shows_everywhere(row, scene).await.context("the problem")?;
    beginning_is_sent(row, scene).await.context("the notification of the beginning")?;

    scene.perform(row.cure).await.context("the cure")?;
    is_gone_everywhere(row, scene, &problem).await.context("the end")?;
    end_is_sent(row, scene).await.context("the notification of the end")
}

async fn shows_everywhere(row: &Row, scene: &Scene) -> Result<ClusterProblem> {
    let first = eventually("the API lists it", || listed(row, scene)).await?;
    let is_private = row.audience == Audience::OnlyOwner;
    if is_private {
        scene.await_no_problem(ROOT).await?;
    }
    for place in &PLACES {
        if is_private && !place.knows_account {
            is_clear(row, scene, place, &first).await?;
            continue;
        }
        let shows = || async {
            // A message may contain figures that change.
            let trace = (place.trace)(&listed(row, scene).await?);
            let text = scene.output(reader(row), place.line).await?.text;
            ensure!(text.contains(&trace), "it lacks {trace:?}:\n{text}");
            Ok(())
        };
        eventually(&format!("`{}` shows it", place.line), shows).await?;
    }
    Ok(first)
}

async fn listed(row: &Row, scene: &Scene) -> Result<ClusterProblem> {
    let problems = scene.problems(reader(row)).await?;
    let found = problems.iter().find(|problem| problem.code == row.code);
    found.cloned().with_context(|| format!("the list is {problems:?}"))
}

/// The problems that came with it must end too.
async fn is_gone_everywhere(row: &Row, scene: &Scene, problem: &ClusterProblem) -> Result<()> {
    scene.await_no_problem(reader(row)).await?;
    for place in &PLACES {
        is_clear(row, scene, place, problem).await?;
    }
    Ok(())
}

async fn is_clear(row: &Row, scene: &Scene, place: &Place, problem: &ClusterProblem) -> Result<()> {
    let reader = if place.knows_account { reader(row) } else { ROOT };
    let lacks_it = || async {
        let text = scene.output(reader, place.line).await?.text;
        ensure!(text.contains(place.all_clear) && !text.contains(&(place.trace)(problem)), "{text}");
        Ok(())
    };
    eventually(&format!("`{}` shows no problem", place.line), lacks_it).await
}

async fn beginning_is_sent(row: &Row, scene: &Scene) -> Result<()> {
    match row.sent {
        Sent::BeginningAndEnd => is_told(row, scene, &["begun"], Duration::ZERO).await?,
        Sent::Event(kind) => is_told(row, scene, &[kind], SENT_WITHIN).await?,
        Sent::Nothing => return is_told(row, scene, &[], SENT_WITHIN).await,
    }
    // A cure may kill the node, which rightly repeats a message whose delivery it has not recorded.
    let is_recorded = || async {
        let channel = scene.client(scene.observer, recipient(row))?.notifications().await?;
        ensure!(channel.unsent.is_empty(), "{channel:?}");
        Ok(())
    };
    eventually("the delivery is recorded", is_recorded).await
}

async fn end_is_sent(row: &Row, scene: &Scene) -> Result<()> {
    match row.sent {
        Sent::BeginningAndEnd => is_told(row, scene, &["begun", "resolved"], REPEATED_WITHIN).await,
        Sent::Event(kind) => is_told(row, scene, &[kind], END_SENT_WITHIN).await,
        Sent::Nothing => is_told(row, scene, &[], END_SENT_WITHIN).await,
    }
}

/// Waits until the row's recipient has been told these things about its problem. For `span`, nobody may be told more.
async fn is_told(row: &Row, scene: &Scene, things: &[&str], span: Duration) -> Result<()> {
    let wanted: Vec<String> = things.iter().map(|thing| format!("{}: {thing}", recipient(row))).collect();
    let has_enough = || async {
        ensure!(told(row, scene)?.len() >= wanted.len(), "there are {:?}", scene.notifications()?);
        Ok(())
    };
    eventually(&format!("the receiver has {wanted:?}"), has_enough).await?;
    let has_exactly = || async {
        let told = told(row, scene)?;
        ensure!(told == wanted, "it has {told:?}");
        Ok(())
    };
    stays(&format!("the receiver has exactly {wanted:?}"), span, has_exactly).await
}

/// Who has been told what about the row's problem, in order.
fn told(row: &Row, scene: &Scene) -> Result<Vec<String>> {
    let mut told = Vec::new();
    for notification in scene.notifications()? {
        for event in notification.events {
            let has_code = event.code.as_deref() == Some(row.code);
            let thing = match row.sent {
                _ if has_code && event.kind == "resolved" => "resolved",
                _ if has_code => "begun",
                Sent::Event(kind) if event.kind == kind => kind,
                _ => continue,
            };
            told.extend(vec![format!("{}: {thing}", notification.account); event.count]);
        }
    }
    Ok(told)
}

fn reader(row: &Row) -> &'static str {
    if row.audience == Audience::OnlyOwner { ANN } else { ROOT }
}

fn recipient(row: &Row) -> &'static str {
    if row.audience == Audience::Admins { ROOT } else { ANN }
}

fn as_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
