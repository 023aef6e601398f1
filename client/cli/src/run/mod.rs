//! `muster run`: a function on this machine, without a cluster. [`instance`] starts its program as a node would, and
//! [`proxy`] passes requests to the newest one. [`secrets`] has what a cluster would provide, and [`limits`] what it would refuse.

mod instance;
mod limits;
mod proxy;
mod secrets;
mod volumes;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::failure::{self, Failure};
use super::output::note;
use super::project::{self, Project};
use instance::Instance;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause before a program that has ended is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Run the function in a directory on this machine, without a cluster
///
/// When a file changes, the new code is started, and gets all requests as soon as it is ready. Requests in flight are
/// finished by the old code. The function's output goes to standard error. Its secrets are files in `.muster/secrets`.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster run\n  muster run hello --port 9000")]
pub(super) struct Arguments {
    /// Directory with a `function.toml`, as `muster new` creates it
    #[arg(default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Port to listen on, at 127.0.0.1; 0 takes a free one
    #[arg(long, short, default_value_t = 8080, value_name = "PORT")]
    port: u16,
}

/// The instance that gets requests. `None` while there is none.
type CurrentInstance = Arc<Mutex<Option<Arc<Instance>>>>;

pub(super) fn main(arguments: &Arguments) -> ExitCode {
    let result = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime.block_on(run(arguments)),
        Err(error) => Err(Failure::failed(format!("cannot start: {error}"))),
    };
    failure::exit(result, true)
}

async fn run(arguments: &Arguments) -> Result<(), Failure> {
    let dir = project::locate(&project::folder(&arguments.dir)?)?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, arguments.port));
    let listener = TcpListener::bind(address).await.map_err(|why| {
        Failure::failed(format!("cannot listen on {address}: {why}; choose another port with --port"))
    })?;
    let signals = || {
        // The last one comes when the terminal is closed.
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hangup] = kinds.map(signal);
        Ok::<_, std::io::Error>((interrupt?, terminate?, hangup?))
    };
    let (mut interrupt, mut terminate, mut hangup) =
        signals().map_err(|why| Failure::failed(format!("cannot watch for signals: {why}")))?;
    // Each instance has a sender. So the channel closes when all of them have ended.
    let (running, mut all_ended) = mpsc::channel::<()>(1);
    let current = CurrentInstance::default();
    let served = tokio::select! {
        served = serve(&dir, &listener, &current, running) => served,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    };
    drop(current.lock().take());
    // A second Ctrl-C does not wait for requests in flight.
    tokio::select! {
        _none = all_ended.recv() => {}
        _ = interrupt.recv() => {}
    }
    served
}

/// Returns only if the function cannot start.
async fn serve(
    dir: &Path,
    listener: &TcpListener,
    current: &CurrentInstance,
    running: mpsc::Sender<()>,
) -> Result<(), Failure> {
    project::ensure_function_file(dir)?;
    let mut state = project::state(dir);
    let (name, first) = start(dir, &mut state, running.clone()).await?;
    let place = if first.is_worker {
        "as a worker".to_owned()
    } else {
        format!("at http://{}", listener.local_addr()?)
    };
    *current.lock() = Some(Arc::new(first));
    note(&format!("`{name}` runs {place}; Ctrl-C stops it"));
    tokio::join!(proxy::serve(listener, current), reload(dir, state, current, running));
    Ok(())
}

/// Updates `state` after a `build` command, whose output must not cause the next start.
async fn start(
    dir: &Path,
    state: &mut project::State,
    running: mpsc::Sender<()>,
) -> Result<(String, Instance), Failure> {
    let project = Project::build(dir, None).await;
    if project.as_ref().ok().is_none_or(|project| project.has_build) {
        *state = project::state(dir);
    }
    let mut project = project?;
    secrets::provide(dir, &mut project.spec)?;
    secrets::provide_variables(dir, &mut project.spec)?;
    if project.spec.release.is_some() || !project.spec.workers.is_empty() {
        note("`release` and `workers` run only in a cluster");
    }
    for key in project.spec.accessories.keys() {
        note(&format!(
            "the accessory `{key}` runs only in a cluster: `muster dev` starts one on this machine, and `muster tunnel {}-{key}` \
             reaches a deployed one",
            project.name
        ));
    }
    note(&limits::describe(&project.spec));
    let instance = Instance::start(&project, running).await?;
    Ok((project.name, instance))
}

/// Replaces the instance whenever a file changes or its program has ended.
async fn reload(dir: &Path, mut state: project::State, current: &CurrentInstance, running: mpsc::Sender<()>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let mut now = project::state(dir);
        let has_ended = current.lock().as_ref().is_some_and(|instance| instance.has_ended());
        if now == state && !has_ended {
            continue;
        }
        if has_ended && now == state {
            sleep(RESTART_PAUSE).await;
        }
        // An editor or a checkout may still be writing.
        while now != state {
            state = now;
            sleep(POLL_INTERVAL).await;
            now = project::state(dir);
        }
        match start(dir, &mut state, running.clone()).await {
            Ok((name, instance)) => {
                let old = current.lock().replace(Arc::new(instance));
                drop(old);
                note(&format!("`{name}` runs with the new code"));
            }
            Err(Failure::Usage(why) | Failure::Failed(why)) => {
                let what = if has_ended {
                    "the function does not run until the next change"
                } else {
                    "the old code continues to run"
                };
                note(&format!("{what}: {why}"));
                if has_ended {
                    current.lock().take();
                }
            }
            Err(_) => {}
        }
    }
}
