//! How a launch becomes the settings of a container, and how Docker's answers about containers are read: names, labels,
//! hardening, states.
//!
//! **Invariant.** A node trusts no information about a container that can come from its image. Docker merges an image's
//! labels into those of its containers. So each label that is read here is also set on every container that a node
//! creates. And a container belongs to a node only if it has the name that the node gives it, since containers of other
//! programs can have any labels.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerStateStatusEnum, ContainerSummary,
    ContainerSummaryStateEnum, EndpointSettings, HealthConfig, HostConfig, HostConfigLogConfig, ImageInspect,
    Mount, MountType, ResourcesUlimits, RestartPolicy, RestartPolicyNameEnum,
};
use muster_core::functions::Spec;
use muster_core::ids::{ClusterId, FunctionName, Generation, InstanceId, NodeId};
use muster_core::units::Timestamp;
use muster_image::{program_image, start};

use super::api::docker_status;
use super::inherited::InheritedSettings;
use super::pause_image;
use crate::adapter::MountedAdapter;
use crate::engine::OPEN_FILES_MAX;
use crate::error::{Cause, EngineError};
use crate::instance::{Exit, Launch, RunState};
use crate::listening::{ListeningPorts, sockets, tcp_ports};
use crate::logs::Origin;
use crate::watchdog::{self, Watchdog};
use crate::{secrets, stop_signal};

pub(super) const CLUSTER: &str = "muster.cluster";
const NODE: &str = "muster.node";
const INSTANCE: &str = "muster.instance";
const GENERATION: &str = "muster.generation";
const FUNCTION: &str = "muster.function";
/// The port of the instance, so that a list of containers shows it.
const PORT: &str = "muster.port";
/// When the function was created, in ms. It tells apart functions that had the same name.
const BORN: &str = "muster.born";
const TENANT: &str = "muster.tenant";
/// The purpose of a container, for operators. The nodes rely on the name instead.
pub(super) const ROLE: &str = "muster.role";
const ROLE_INSTANCE: &str = "instance";
const ROLE_PAUSE: &str = "pause";

/// The prefix of a network mode that names another container, whose network namespace is joined.
const JOINED: &str = "container:";

/// `nobody`: the user for images that name none.
pub(super) const USER: &str = "65534:65534";
/// Processes and threads in one container. It limits fork bombs.
const PIDS_MAX: i64 = 512;
/// The size of each of the two files in which Docker keeps a container's output. Same as in `logs::Limits`.
const LOG_FILE_SIZE: &str = "4m";
/// Docker rejects smaller limits.
const MEMORY_MIN_MB: u32 = 6;
/// The CPU limit of a pause container, which only matters while it starts.
const PAUSE_CPU_MILLIS: u32 = 1000;
/// Docker rejects less than a hundredth of a core.
const CPU_MIN_MILLIS: u32 = 10;
/// More instances may run than the cores can serve at once (`capacity.cpu_overcommit`). Then they share them in
/// proportion to `cpu_millis`. The shares are small (1024 is the default of other processes), so that a host full of
/// busy instances does not slow down its node.
const CPU_MILLIS_PER_SHARE: i64 = 10;
/// Docker rejects less.
const CPU_SHARES_MIN: i64 = 2;
/// How many of the last lines to ask Docker for. The limit in bytes is applied while reading.
pub(super) const OUTPUT_LINES: &str = "1000";

/// The operating system and architecture of a host or an image, as Go names them.
#[derive(Debug)]
pub(super) struct Platform {
    os: Option<String>,
    arch: Option<String>,
}

impl Platform {
    pub(super) fn new(os: Option<String>, arch: Option<String>) -> Self {
        let known = |text: Option<String>| text.filter(|text| !text.is_empty());
        Platform { os: known(os), arch: known(arch) }
    }

    /// Rejects an image for another platform, which would only fail later with an exec format error. Unknown values
    /// match everything.
    pub(super) fn check(&self, image: &str, config: &ImageInspect) -> Result<(), EngineError> {
        let theirs = Platform::new(config.os.clone(), config.architecture.clone());
        let differ = |a: &Option<String>, b: &Option<String>| a.is_some() && b.is_some() && a != b;
        if differ(&self.os, &theirs.os) || differ(&self.arch, &theirs.arch) {
            return Err(EngineError::WrongPlatform {
                image: image.to_owned(),
                image_platform: theirs.to_string(),
                host_platform: self.to_string(),
            });
        }
        Ok(())
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let word = |text: &Option<String>| text.clone().unwrap_or_else(|| "unknown".into());
        write!(f, "{}/{}", word(&self.os), word(&self.arch))
    }
}

/// An instance, as a list of containers shows it.
#[derive(Debug)]
pub(super) struct ListedContainer {
    /// Docker's id.
    pub id: String,
    pub instance: InstanceId,
    pub generation: Generation,
    pub function: FunctionName,
    /// `None` if it has ended. How it ended is not in the list.
    pub state: Option<RunState>,
    pub paused: bool,
}

/// The state of a container, as an inspection shows it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ContainerState {
    Created,
    Running,
    Exited {
        code: i64,
        oom_killed: bool,
    },
    /// It is being removed.
    Removing,
}

/// The name of an instance's container. It is the same for each attempt to launch the instance, so a repeated launch
/// finds the container.
pub(super) fn name(cluster: ClusterId, instance: InstanceId) -> String {
    format!("muster-{cluster}-{instance}")
}

/// The name of a pause container begins with this.
pub(super) fn pause_prefix(cluster: ClusterId) -> String {
    format!("muster-{cluster}-pause-")
}

pub(super) fn cluster_label(cluster: ClusterId) -> String {
    format!("{CLUSTER}={cluster}")
}

/// Filters that match only this node's containers.
pub(super) fn filters(cluster: ClusterId, node: NodeId) -> HashMap<String, Vec<String>> {
    HashMap::from([("label".to_owned(), vec![cluster_label(cluster), format!("{NODE}={node}")])])
}

/// The network namespace of a pause container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Namespace {
    /// The id of the pause container.
    pub(super) holder: String,
    pub(super) addr: IpAddr,
}

/// The network namespace of an instance.
#[derive(Clone, Debug)]
pub(super) enum NetworkSource {
    /// A new namespace on the network with this id.
    New(String),
    /// The existing namespace of a pause container.
    Joined(Namespace),
}

/// The settings of an instance's container. `image` is an id, since a tag can be moved to another image at any time.
/// `secrets` is the host's folder with the instance's secrets.
pub(super) fn body(
    launch: &Launch,
    image: &str,
    inherited: &InheritedSettings,
    network: &NetworkSource,
    has_init: bool,
    secrets: Option<&Path>,
    watchdog: Option<&Watchdog>,
) -> ContainerCreateBody {
    // Other programs on this host may react to labels, so the values of the image's labels are removed.
    let blank = inherited.labels.iter().map(|label| (label.clone(), String::new()));
    let labels = blank.chain(all_labels(launch)).collect();
    let network = match network {
        NetworkSource::New(id) => id.clone(),
        NetworkSource::Joined(Namespace { holder, .. }) => format!("{JOINED}{holder}"),
    };
    let mut env = launch.default_variables();
    env.retain(|name, _| !inherited.variables.contains_key(name));
    env.extend(launch.environment(launch.spec.port));
    if launch.spec.source.command().is_some() {
        muster_image::environment::keep_paths(&inherited.variables, &mut env);
    }
    if let Some(watchdog) = watchdog {
        watchdog.configure(&mut env, launch.spec.port);
    }
    if !inherited.has_user && !inherited.variables.contains_key("HOME") {
        // Otherwise Docker uses the home folder of the image's user. The default user rarely has one.
        env.entry("HOME".to_owned()).or_insert_with(|| "/tmp".to_owned());
    }
    let mut host_config = host_config(Some(&launch.spec), network, has_init);
    let volumes = inherited.volumes.iter().map(|path| (path.clone(), tmpfs_options(launch.spec.memory_mb)));
    let tmpfs = host_config.tmpfs.get_or_insert_default();
    tmpfs.extend(volumes);
    if let Some(folder) = secrets {
        env.insert(secrets::VARIABLE.to_owned(), secrets::IN_CONTAINER.to_owned());
        for target in [secrets::IN_CONTAINER, secrets::FOR_OPENFAAS] {
            tmpfs.remove(target);
            host_config.mounts.get_or_insert_default().push(read_only_mount(folder, target));
        }
    }
    ContainerCreateBody {
        image: Some(image.to_owned()),
        entrypoint: program_image::command(&launch.spec).or_else(|| launch.spec.container.entrypoint.clone()),
        cmd: launch.spec.container.args.clone(),
        working_dir: launch.spec.container.working_dir.clone(),
        env: Some(env.into_iter().map(|(name, value)| format!("{name}={value}")).collect()),
        user: (!inherited.has_user).then(|| USER.to_owned()),
        labels: Some(labels),
        host_config: Some(host_config),
        stop_signal: Some(stop_signal::choose(inherited.stop_signal.as_deref(), &launch.spec).to_string()),
        ..common()
    }
}

/// Makes the adapter the container's program. It starts the program that the container would have run.
pub(super) fn add_adapter(
    container: &mut ContainerCreateBody,
    adapter: &MountedAdapter,
    protocol: &str,
    image: &ImageInspect,
) {
    let mounts = container.host_config.get_or_insert_default().mounts.get_or_insert_default();
    mounts.extend(adapter.files().map(|(inside, file)| read_only_mount(file, &inside)));
    let image = image.config.clone().unwrap_or_default();
    let mut words = adapter.command(protocol);
    // `[""]` resets the entry point of a base image.
    words.extend(
        container.entrypoint.take().or(image.entrypoint).filter(|words| words != &[""]).unwrap_or_default(),
    );
    words.extend(container.cmd.take().or(image.cmd).unwrap_or_default());
    container.entrypoint = Some(words);
}

/// Puts `words`, which run the adapter, before the container's whole command.
pub(super) fn precede(
    container: &mut ContainerCreateBody,
    adapter: &MountedAdapter,
    mut words: Vec<String>,
    image: &ImageInspect,
) {
    let mounts = container.host_config.get_or_insert_default().mounts.get_or_insert_default();
    for (inside, file) in adapter.files() {
        if mounts.iter().all(|mount| mount.target.as_ref() != Some(&inside)) {
            mounts.push(read_only_mount(file, &inside));
        }
    }
    // Docker's own rules: another entry point does not get the image's arguments, and `[""]` means none.
    let image = image.config.clone().unwrap_or_default();
    let inherited = if container.entrypoint.as_ref().is_none_or(Vec::is_empty) { image.cmd } else { None };
    let arguments = container.cmd.take().filter(|words| !words.is_empty()).or(inherited);
    let entrypoint = container.entrypoint.take().or(image.entrypoint).filter(|words| words != &[""]);
    words.extend(entrypoint.into_iter().chain(arguments).flatten());
    container.entrypoint = Some(words);
}

pub(super) fn read_only_mount(source: &Path, target: &str) -> Mount {
    Mount {
        typ: Some(MountType::BIND),
        source: Some(source.display().to_string()),
        target: Some(target.to_owned()),
        read_only: Some(true),
        ..Mount::default()
    }
}

/// The settings of a pause container, which holds a network namespace for one instance.
pub(super) fn pause_body(cluster: ClusterId, node: NodeId, network: &str) -> ContainerCreateBody {
    let labels = [(CLUSTER, cluster.to_string()), (NODE, node.to_string()), (ROLE, ROLE_PAUSE.to_owned())];
    ContainerCreateBody {
        image: Some(pause_image::IMAGE.to_owned()),
        entrypoint: Some(vec![pause_image::PROGRAM.to_owned()]),
        user: Some(USER.to_owned()),
        labels: Some(labels.map(|(key, value)| (key.to_owned(), value)).into()),
        host_config: Some(host_config(None, network.to_owned(), false)),
        // The program handles no other signal. Without this, Docker would wait ten seconds for it when Docker stops.
        stop_signal: Some("SIGKILL".to_owned()),
        ..common()
    }
}

/// Settings of every container that replace those of its image.
fn common() -> ContainerCreateBody {
    ContainerCreateBody {
        // Docker runs health checks with the host's CPU, as often as the image says.
        healthcheck: Some(HealthConfig { test: Some(vec!["NONE".to_owned()]), ..HealthConfig::default() }),
        ..ContainerCreateBody::default()
    }
}

/// The names of a listed container. Old kinds of links give a container more than one.
fn names(found: &ContainerSummary) -> impl Iterator<Item = &str> {
    found.names.iter().flatten().filter_map(|name| name.strip_prefix('/'))
}

fn is_instance(found: &ContainerSummary, cluster: ClusterId, instance: InstanceId) -> bool {
    let name = name(cluster, instance);
    names(found).any(|one| one == name)
}

/// A listed pause container.
pub(super) struct PauseContainer<'a> {
    pub id: &'a str,
    /// `None` if it does not run, and so has no namespace any more.
    pub addr: Option<IpAddr>,
}

pub(super) fn pause_container(found: &ContainerSummary, cluster: ClusterId) -> Option<PauseContainer<'_>> {
    let prefix = pause_prefix(cluster);
    let id = found.id.as_deref()?;
    if !names(found).any(|name| name.starts_with(&prefix)) {
        return None;
    }
    use ContainerSummaryStateEnum::{PAUSED, RUNNING};
    let runs = matches!(found.state, Some(RUNNING | PAUSED));
    let networks = found.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
    let addr = if runs { networks.and_then(address) } else { None };
    Some(PauseContainer { id, addr })
}

/// The pause container whose namespace a listed container has joined.
pub(super) fn holder(found: &ContainerSummary) -> Option<&str> {
    joined(found.host_config.as_ref()?.network_mode.as_deref())
}

/// The same for an inspected container.
pub(super) fn holder_of(found: &ContainerInspectResponse) -> Option<&str> {
    joined(found.host_config.as_ref()?.network_mode.as_deref())
}

fn joined(network_mode: Option<&str>) -> Option<&str> {
    network_mode?.strip_prefix(JOINED)
}

/// Whether a container with the name of an instance is that instance.
pub(super) fn is_of(found: &ContainerInspectResponse, launch: &Launch) -> bool {
    let theirs = found.config.as_ref().and_then(|config| config.labels.as_ref());
    theirs.is_some_and(|theirs| labels(launch).iter().all(|(key, value)| theirs.get(key) == Some(value)))
}

pub(super) fn state(found: &ContainerInspectResponse) -> Result<ContainerState, EngineError> {
    use ContainerStateStatusEnum as Status;
    let unexpected =
        |problem: String| EngineError::Unexpected { operation: "inspect the container", problem };
    let Some(state) = &found.state else { return Err(unexpected("it has no state".into())) };
    match state.status {
        Some(Status::CREATED) => Ok(ContainerState::Created),
        Some(Status::RUNNING | Status::PAUSED | Status::STOPPING) => Ok(ContainerState::Running),
        Some(Status::EXITED | Status::STOPPED | Status::DEAD) => Ok(ContainerState::Exited {
            code: state.exit_code.unwrap_or_default(),
            oom_killed: state.oom_killed.unwrap_or_default(),
        }),
        Some(Status::REMOVING) => Ok(ContainerState::Removing),
        other => Err(unexpected(format!("its state is {other:?}"))),
    }
}

/// Where an inspected container listens. `None` if its process cannot be seen, as with a Docker Engine that runs in
/// another container.
pub(super) fn listening(found: &ContainerInspectResponse) -> Option<ListeningPorts> {
    let pid = found.state.as_ref()?.pid.filter(|pid| *pid > 0)?;
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    if !groups.contains(found.id.as_deref()?) {
        return None;
    }
    let exposed = found.config.as_ref().and_then(|config| config.exposed_ports.as_ref());
    Some(ListeningPorts {
        addresses: sockets(pid).into_iter().map(|socket| socket.address).collect(),
        exposed: tcp_ports(exposed.into_iter().flatten()),
    })
}

/// The port of an instance's container.
pub(super) fn port(found: &ContainerInspectResponse) -> Option<u16> {
    found.config.as_ref()?.labels.as_ref()?.get(PORT)?.parse().ok()
}

/// The port of the server behind a container's OpenFaaS watchdog.
pub(super) fn upstream_port(found: &ContainerInspectResponse) -> Option<u16> {
    let env = found.config.as_ref()?.env.as_ref()?;
    watchdog::upstream_port(|name| env.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')))
}

/// Reads an entry of a list. `None` if the container is being removed or is not an instance of this cluster.
/// `pause_addresses` has the addresses of the running pause containers.
pub(super) fn listed(
    found: &ContainerSummary,
    cluster: ClusterId,
    pause_addresses: &HashMap<&str, IpAddr>,
) -> Option<ListedContainer> {
    use ContainerSummaryStateEnum as State;
    let id = found.id.clone()?;
    let labels = found.labels.as_ref()?;
    let label = |key: &str| labels.get(key).map(String::as_str);
    let instance = label(INSTANCE)?.parse().ok()?;
    if !is_instance(found, cluster, instance) {
        return None;
    }
    let port = label(PORT)?.parse().ok()?;
    let networks = found.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
    let state = match (found.state?, holder(found)) {
        (State::CREATED, _) => Some(RunState::Starting),
        (State::RUNNING | State::PAUSED | State::STOPPING | State::RESTARTING, holder) => {
            let ip = match holder {
                Some(holder) => pause_addresses.get(holder).copied(),
                None => networks.and_then(address),
            };
            Some(match (ip, holder) {
                (Some(ip), _) => RunState::Running { addr: SocketAddr::new(ip, port) },
                // The pause container has ended, so Docker may give its address to another container.
                (None, Some(_)) => RunState::Exited(exit_without_network()),
                // It is starting and has no network yet. The next list will have its address.
                (None, None) => RunState::Starting,
            })
        }
        (State::EXITED | State::STOPPED | State::DEAD, _) => None,
        (State::REMOVING | State::EMPTY, _) => return None,
    };
    Some(ListedContainer {
        id,
        instance,
        generation: Generation(label(GENERATION)?.parse().ok()?),
        function: label(FUNCTION)?.parse().ok()?,
        state,
        paused: found.state == Some(State::PAUSED),
    })
}

fn exit_without_network() -> Exit {
    let last_output = "another process stopped the pause container that held its network".to_owned();
    Exit { last_output, ..Exit::default() }
}

/// Like a shell, Docker reports a signal as the exit code 128 plus the number of the signal.
pub(super) fn exit(code: i64, oom_killed: bool, last_output: String) -> Exit {
    match i32::try_from(code - 128) {
        Ok(signal @ 1..=SIGNAL_MAX) => Exit { code: None, signal: Some(signal), oom_killed, last_output },
        _ => Exit { code: Some(code), signal: None, oom_killed, last_output },
    }
}

/// The highest signal number of Linux.
const SIGNAL_MAX: i32 = 64;

/// Explains Docker's error on start if the image lacks the program.
pub(super) fn explain_start(error: EngineError) -> EngineError {
    let text = match &error {
        EngineError::Refused { source: Cause::Docker(cause), .. } => cause.to_string(),
        _ => return error,
    };
    let missing = text.contains("executable file not found") || text.contains("no such file or directory");
    match (missing && docker_status(&error) == Some(400), text.split('"').nth(1), error) {
        (true, Some(program), EngineError::Refused { source, .. }) => {
            EngineError::NoSuchProgram { program: program.to_owned(), source }
        }
        (_, _, error) => error,
    }
}

/// The labels that identify an instance.
fn labels(launch: &Launch) -> HashMap<String, String> {
    HashMap::from([
        (CLUSTER.to_owned(), launch.cluster.to_string()),
        (NODE.to_owned(), launch.node.to_string()),
        (INSTANCE.to_owned(), launch.instance.to_string()),
        (GENERATION.to_owned(), launch.generation.to_string()),
        (FUNCTION.to_owned(), launch.function.to_string()),
        (PORT.to_owned(), launch.spec.port.to_string()),
        (ROLE.to_owned(), ROLE_INSTANCE.to_owned()),
    ])
}

fn all_labels(launch: &Launch) -> HashMap<String, String> {
    let mut labels = labels(launch);
    labels.insert(BORN.to_owned(), launch.born.0.to_string());
    // Always set, because a container inherits the labels of its image.
    labels.insert(TENANT.to_owned(), launch.tenant.as_ref().map(ToString::to_string).unwrap_or_default());
    labels
}

pub(super) fn function_label(function: &FunctionName) -> String {
    format!("{FUNCTION}={function}")
}

/// The origin of a listed container's output.
pub(super) fn listed_origin(found: &ContainerSummary, cluster: ClusterId) -> Option<Origin> {
    let origin = origin(found.labels.as_ref()?)?;
    is_instance(found, cluster, origin.instance).then_some(origin)
}

/// The origin of a container's output by its labels. The caller must have checked the container's name.
pub(super) fn origin(labels: &HashMap<String, String>) -> Option<Origin> {
    let label = |key: &str| labels.get(key).map(String::as_str);
    Some(Origin {
        instance: label(INSTANCE)?.parse().ok()?,
        generation: Generation(label(GENERATION)?.parse().ok()?),
        function: label(FUNCTION)?.parse().ok()?,
        born: Timestamp(label(BORN)?.parse().ok()?),
        tenant: label(TENANT).and_then(|tenant| tenant.parse().ok()),
    })
}

/// Limits and hardening. An instance can use what its spec grants, and it can write only to its memory. Without a spec,
/// these are the settings of a pause container.
fn host_config(spec: Option<&Spec>, network: String, has_init: bool) -> HostConfig {
    let (memory_mb, cpu_millis) =
        spec.map_or((0, PAUSE_CPU_MILLIS), |spec| (spec.memory_mb, spec.cpu_millis));
    let memory = i64::from(memory_mb.max(MEMORY_MIN_MB)) * 1024 * 1024;
    let files = i64::try_from(OPEN_FILES_MAX).expect("a few thousand");
    let limit = |name: &str, limit| ResourcesUlimits {
        name: Some(name.to_owned()),
        soft: Some(limit),
        hard: Some(limit),
    };
    let log_options = [("max-size", LOG_FILE_SIZE), ("max-file", "2")];
    HostConfig {
        memory: Some(memory),
        // Equal to the memory limit, which disables swap. Functions that swap are slow without a visible reason.
        memory_swap: Some(memory),
        // Cgroups of version 1 need this too. Docker ignores it with version 2.
        memory_swappiness: Some(0),
        nano_cpus: Some(i64::from(cpu_millis.max(CPU_MIN_MILLIS)) * 1_000_000),
        cpu_shares: Some((i64::from(cpu_millis) / CPU_MILLIS_PER_SHARE).max(CPU_SHARES_MIN)),
        pids_limit: Some(PIDS_MAX),
        // A core dump would write the function's secrets to the host's disk.
        ulimits: Some(vec![limit("nofile", files), limit("core", 0)]),
        cap_drop: Some(vec!["ALL".into()]),
        security_opt: Some(vec!["no-new-privileges".into()]),
        readonly_rootfs: Some(true),
        tmpfs: Some(HashMap::from([("/tmp".to_owned(), tmpfs_options(memory_mb))])),
        shm_size: Some(i64::from(start::volume_mb(memory_mb)) << 20),
        log_config: Some(HostConfigLogConfig {
            typ: Some("json-file".into()),
            config: Some(log_options.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        }),
        network_mode: Some(network),
        // The host may have a different default.
        ipc_mode: Some("private".into()),
        init: has_init.then_some(true),
        // The ended container is needed to see how it ended. Only the agent decides whether to start another.
        auto_remove: Some(false),
        restart_policy: Some(RestartPolicy {
            name: Some(RestartPolicyNameEnum::NO),
            maximum_retry_count: None,
        }),
        ..HostConfig::default()
    }
}

/// For `/tmp` and each volume that the image declares. An empty file takes about 1 KiB, so the limit of inodes fits the size.
pub(super) fn tmpfs_options(memory_mb: u32) -> String {
    let size = start::volume_mb(memory_mb);
    format!("exec,size={size}m,nr_inodes={size}k,mode=1777")
}

/// An inspected container's own address. `None` if it does not run.
pub(super) fn own_address(found: &ContainerInspectResponse) -> Option<IpAddr> {
    address(found.network_settings.as_ref()?.networks.as_ref()?)
}

/// The address of a container that is on one network.
pub(super) fn address(networks: &HashMap<String, EndpointSettings>) -> Option<IpAddr> {
    networks.values().find_map(|network| network.ip_address.as_ref()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_of_inspected_containers() {
        use ContainerStateStatusEnum::{CREATED, DEAD, EMPTY, EXITED, REMOVING, RUNNING};
        let exited = |code| Some(ContainerState::Exited { code, oom_killed: false });
        for (status, seen) in [
            (CREATED, Some(ContainerState::Created)),
            (EXITED, exited(3)),
            (DEAD, exited(3)),
            (REMOVING, Some(ContainerState::Removing)),
            (RUNNING, Some(ContainerState::Running)),
            (EMPTY, None),
        ] {
            let state = bollard::models::ContainerState {
                status: Some(status),
                exit_code: Some(3),
                ..Default::default()
            };
            let found = ContainerInspectResponse { state: Some(state), ..Default::default() };
            assert_eq!(super::state(&found).ok(), seen, "{status}");
        }
    }

    #[test]
    fn exit_codes_and_signals_of_docker() {
        for (code, exit_code, signal) in [
            (0, Some(0), None),
            (3, Some(3), None),
            (128, Some(128), None),
            (137, None, Some(9)),
            (143, None, Some(15)),
            (192, None, Some(64)),
            (193, Some(193), None),
            (255, Some(255), None),
        ] {
            let exit = exit(code, false, String::new());
            assert_eq!((exit.code, exit.signal), (exit_code, signal), "{code}");
        }
    }

    #[test]
    fn images_for_another_platform_are_rejected() {
        let host = Platform::new(Some("linux".into()), Some("amd64".into()));
        for (os, arch, fits) in [
            (Some("linux"), Some("amd64"), true),
            (Some("linux"), Some("arm64"), false),
            (Some("windows"), Some("amd64"), false),
            (Some("linux"), Some(""), true),
            (None, None, true),
        ] {
            let image = ImageInspect {
                os: os.map(str::to_owned),
                architecture: arch.map(str::to_owned),
                ..ImageInspect::default()
            };
            assert_eq!(host.check("a", &image).is_ok(), fits, "{os:?}/{arch:?}");
        }
    }
}
