//! One run of a function's program, with the environment that a node would give it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use muster_client::api::{FunctionSpec, Protocol};
use muster_core::functions::FILE_SERVER;
use muster_image::start;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::super::failure::Failure;
use super::super::output::note;
use super::super::project::Project;
use super::limits::Limits;
use super::secrets;

/// How long a program may take to finish its requests and end.
const GRACE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);
/// How long the rest of the response to the probe is read.
const PROBE_REST: Duration = Duration::from_millis(200);

/// When this is dropped, the program is asked to end. So it is kept until the answer to each request is complete.
pub(super) struct Instance {
    pub(super) address: SocketAddr,
    /// Whether it speaks HTTP/2, and not HTTP/1.
    pub(super) is_h2c: bool,
    pub(super) is_worker: bool,
    pub(super) limits: Limits,
    has_ended: Arc<AtomicBool>,
    _wanted: oneshot::Sender<()>,
}

impl Instance {
    /// Starts a program and waits until it is ready. `running` is kept until the program has ended.
    pub(super) async fn start(project: &Project, running: mpsc::Sender<()>) -> Result<Instance, Failure> {
        let cannot = |why: io::Error| Failure::failed(format!("cannot prepare the function: {why}"));
        let folder = TempDir::with_prefix("muster-run-").map_err(cannot)?;
        if let Some(files) = &project.files {
            files.copy(folder.path()).map_err(cannot)?;
            super::volumes::link(&project.dir, folder.path(), &project.spec.volumes).map_err(cannot)?;
        }
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
        let address = free.map_err(cannot)?;
        let mut command = command(project, folder.path(), address)?;
        let child = command.spawn().map_err(|why| {
            let program = Path::new(command.as_std().get_program());
            let why = muster_files::program::problem(program).unwrap_or_else(|| why.to_string());
            Failure::failed(format!("cannot start `{}`: {why}", program.display()))
        })?;
        let (wanted, unwanted) = oneshot::channel();
        let has_ended = Arc::new(AtomicBool::new(false));
        let limits = Limits::of(&project.spec);
        tokio::spawn(supervise(child, limits, folder, unwanted, Arc::clone(&has_ended), running));
        let is_h2c = project.spec.protocol == Protocol::H2c;
        let instance = Instance {
            address,
            is_h2c,
            is_worker: project.spec.is_worker(),
            limits,
            has_ended,
            _wanted: wanted,
        };
        let spec = &project.spec;
        let is_probed = spec.protocol == Protocol::Http && spec.startup_probe;
        if !instance.is_worker {
            instance.ready(is_probed, Duration::from_millis(spec.startup_timeout_ms)).await?;
        }
        Ok(instance)
    }

    #[cfg(test)]
    pub(super) fn at(address: SocketAddr, is_h2c: bool) -> Instance {
        let limits = Limits::of(&FunctionSpec { body_max_bytes: Some(5), ..FunctionSpec::default() });
        Instance {
            address,
            is_h2c,
            is_worker: false,
            limits,
            has_ended: Arc::default(),
            _wanted: oneshot::channel().0,
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    /// Connects, and waits for a response to a node's startup probe if `is_probed`.
    async fn attempt(&self, is_probed: bool) -> io::Result<()> {
        let mut stream = TcpStream::connect(self.address).await?;
        if is_probed {
            let probe = format!(
                "OPTIONS /.well-known/muster-probe HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
                self.address
            );
            stream.write_all(probe.as_bytes()).await?;
            stream.read_exact(&mut [0]).await?;
            // Otherwise the server would log a broken pipe.
            let _rest = timeout(PROBE_REST, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
        }
        Ok(())
    }

    async fn ready(&self, is_probed: bool, limit: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        while !matches!(
            timeout(limit.saturating_sub(began.elapsed()), self.attempt(is_probed)).await,
            Ok(Ok(()))
        ) {
            if self.has_ended() {
                return Err(Failure::failed("the function has exited; its output says why"));
            }
            if began.elapsed() >= limit {
                return Err(Failure::failed(format!(
                    "the function does not respond on the port in `PORT` after {} ms",
                    limit.as_millis()
                )));
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}

/// The same command as on a node.
fn command(project: &Project, folder: &Path, address: SocketAddr) -> Result<Command, Failure> {
    let Project { name, spec, .. } = project;
    let mut command = match (&spec.command, &spec.image) {
        (Some(words), _) => {
            let is_server =
                matches!(spec.protocol, Protocol::Http | Protocol::H2c | Protocol::None | Protocol::Tcp);
            let words = if is_server { start::expand(words, address) } else { words.clone() };
            let (program, arguments) = words.split_first().ok_or_else(|| {
                Failure::Usage("in function.toml: field `command`: it must begin with an executable".into())
            })?;
            let packaged = folder.join(program);
            let program = if packaged.is_file() { packaged } else { program.into() };
            let mut command = behind_adapter(spec, &program)?;
            command.args(arguments).envs(start::default_variables(spec.memory_mb, spec.cpu_millis));
            command
        }
        (None, image) => in_container(spec, image.as_deref().unwrap_or_default(), address.port()),
    };
    for variable in ["PATH", "HOME"] {
        command.envs(std::env::var_os(variable).map(|value| (variable, value)));
    }
    command
        .envs(&spec.env)
        .env("PORT", address.port().to_string())
        .env("MUSTER_BIND_ADDRESS", address.ip().to_string())
        .env("MUSTER_FUNCTION", name)
        .env("MUSTER_VERSION", "0")
        .env("MUSTER_INSTANCE", "local")
        .env("K_SERVICE", name)
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(io::stderr())
        // Ctrl-C is for this program, which lets the function finish its requests.
        .process_group(0)
        .kill_on_drop(true);
    let layout = muster_image::environment::create(folder, &folder.join(".muster/venv"))
        .map_err(|why| Failure::failed(format!("cannot prepare the function: {why}")))?;
    muster_image::environment::enter(&layout, command.as_std_mut());
    Ok(command)
}

fn behind_adapter(spec: &FunctionSpec, program: &Path) -> Result<Command, Failure> {
    let protocol = match spec.protocol {
        Protocol::Http if program == FILE_SERVER => "static",
        Protocol::Http | Protocol::H2c | Protocol::None | Protocol::Tcp => {
            return Ok(without_variables(program));
        }
        Protocol::Stdio => "stdio",
        Protocol::Lines => "lines",
        Protocol::Lambda => "lambda",
    };
    let mut command = without_variables(&muster_local::find_program("muster-adapter")?);
    command
        .arg(protocol)
        .arg(program)
        .env("MUSTER_CONCURRENCY", spec.concurrency.to_string())
        .env("MUSTER_TIMEOUT_MS", spec.timeout_ms.to_string())
        .envs(spec.stream_idle_ms.map(|idle_ms| ("MUSTER_STREAM_IDLE_MS", idle_ms.to_string())));
    Ok(command)
}

fn without_variables(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    command
}

/// Runs an image with the host's Docker Engine.
fn in_container(spec: &FunctionSpec, image: &str, port: u16) -> Command {
    let mut command = Command::new("docker");
    command.args(["run", "--rm", "--init", "--publish"]).arg(format!("127.0.0.1:{port}:{}", spec.port));
    let cores = f64::from(spec.cpu_millis.max(10)) / 1000.0;
    let cores = cores.min(
        std::thread::available_parallelism()
            .map_or(1, |count| u16::try_from(count.get()).unwrap_or(u16::MAX))
            .into(),
    );
    command.args([format!("--memory={}m", spec.memory_mb.max(6)), format!("--cpus={cores}")]);
    command.arg("--env").arg(format!("PORT={}", spec.port));
    for (name, value) in &spec.env {
        // Other users can read arguments. For a bare name, `docker` takes the value from its own environment.
        command.arg("--env").arg(if spec.secret_env.contains_key(name) {
            name.clone()
        } else {
            format!("{name}={value}")
        });
    }
    if let Some(folder) = spec.env.get(secrets::FOLDER_VARIABLE) {
        command.arg("--volume").arg(format!("{folder}:/run/secrets:ro"));
        command.arg("--env").arg(format!("{}=/run/secrets", secrets::FOLDER_VARIABLE));
    }
    command.arg(image);
    command
}

/// Waits for the end of a program, or ends it when it is not wanted any more. Then its folder is removed.
async fn supervise(
    mut child: Child,
    limits: Limits,
    _folder: TempDir,
    unwanted: oneshot::Receiver<()>,
    has_ended: Arc<AtomicBool>,
    _running: mpsc::Sender<()>,
) {
    let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    let signal = |signal| group.map(|group| killpg(group, signal));
    tokio::select! {
        status = child.wait() => {
            has_ended.store(true, Relaxed);
            let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
            note(&format!("the function has exited: {status}"));
        }
        () = limits.watch_memory(group) => {}
        _ = unwanted => {
            // This fails only if the program has just ended.
            let _sent = signal(Signal::SIGTERM);
            if timeout(GRACE, child.wait()).await.is_err() {
                let _sent = signal(Signal::SIGKILL);
                let _ended = child.wait().await;
            }
        }
    }
    // Kill the program's remaining child processes. This fails if there are none.
    let _sent = signal(Signal::SIGKILL);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_that_only_listens_is_not_ready() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let instance = Instance::at(silent.local_addr().unwrap(), false);
        assert!(instance.ready(true, Duration::from_millis(50)).await.is_err());
        assert!(instance.ready(false, Duration::from_secs(60)).await.is_ok());
    }
}
