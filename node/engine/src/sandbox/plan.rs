//! Decides what a sandbox contains: an image, or the host's system folders with a program or a package.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use muster_core::functions::{FILE_SERVER, FORWARDER, Spec};
use muster_core::services::{DOMAIN, Target};
use muster_files::environment::{Environment, Layout};
use muster_image::environment;
use muster_image::host_runtime::{self, HostProgram};
use muster_image::program_image::FOLDER as PACKAGE;
use muster_sandbox::Plan;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::cgroups::Cgroups;
use super::host::SandboxHost;
use super::layer;
use super::settings::SandboxSettings;
use super::steps::{blocking, refused};
use super::store::{Image, ImageStore};
use crate::adapter::MountedAdapter;
use crate::engine::OPEN_FILES_MAX;
use crate::error::EngineError;
use crate::instance::Launch;
use crate::{package, secrets};

/// The host paths that host programs can read in a sandbox. Most of `/etc` is left out, because it has credentials.
const SYSTEM: [&str; 19] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib64",
    "/etc/alternatives",
    "/etc/ca-certificates/extracted",
    "/etc/crypto-policies",
    "/etc/fonts",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/mime.types",
    "/etc/pki/ca-trust",
    "/etc/pki/java",
    "/etc/pki/tls/certs",
    "/etc/protocols",
    "/etc/services",
    "/etc/ssl/certs",
    "/etc/ssl/openssl.cnf",
];
/// How the names of the folders in `/etc` begin in which distributions keep files of language runtimes.
const RUNTIMES: [&str; 5] = ["java", "mono", "perl", "php", "python3"];
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const NOBODY: &str = "65534:65534";
/// Libraries count the processors there.
const PROCESSORS: &str = "/sys/devices/system/cpu";

#[derive(Debug)]
pub(super) struct Planner {
    visible: Vec<PathBuf>,
    adapter_path: PathBuf,
    adapter: OnceCell<MountedAdapter>,
    /// Programs outside of the visible folders, by their paths. To examine one takes up to 100 ms.
    programs: Mutex<BTreeMap<PathBuf, Arc<HostProgram>>>,
}

pub(super) fn empty() -> Plan {
    Plan {
        volumes: vec!["/tmp".into()],
        user: NOBODY.into(),
        working_dir: "/tmp".into(),
        env: [("PATH".into(), PATH.into())].into(),
        open_files_max: OPEN_FILES_MAX,
        ..Plan::default()
    }
}

/// A trial that writes to the volume, if there is one. Its path is absolute.
pub(super) fn trial(volume: Option<&crate::Mount>) -> Plan {
    let Some(volume) = volume else { return empty() };
    Plan { mounts: vec![mount(volume, Path::new("/"))], working_dir: volume.path.clone().into(), ..empty() }
}

/// Such as `/etc/java-17-openjdk`, but not `/etc/phpmyadmin`.
fn runtime_folders() -> impl Iterator<Item = PathBuf> {
    let is_runtime = |name: &str| {
        let mut rests = RUNTIMES.iter().filter_map(|runtime| name.strip_prefix(runtime));
        rests.any(|rest| {
            rest.is_empty()
                || rest.trim_start_matches(['-', '.']).starts_with(|first: char| first.is_ascii_digit())
        })
    };
    let entries = fs::read_dir("/etc").into_iter().flatten().flatten();
    entries.filter(move |entry| entry.file_name().to_str().is_some_and(is_runtime)).map(|entry| entry.path())
}

impl Planner {
    pub(super) fn new(settings: &SandboxSettings) -> Self {
        let system = SYSTEM.iter().map(PathBuf::from).chain(runtime_folders());
        let visible = system.chain(settings.host_paths.clone()).filter(|path| path.exists());
        let adapter_path = settings.adapter.clone();
        Planner {
            visible: visible.collect(),
            adapter_path,
            adapter: OnceCell::new(),
            programs: Mutex::default(),
        }
    }

    /// The part of a plan that does not depend on the sandbox.
    pub(super) async fn program(
        &self,
        launch: &Launch,
        image: Option<&Image>,
        store: &ImageStore,
        host: &SandboxHost,
    ) -> Result<Plan, EngineError> {
        let layers: Vec<PathBuf> =
            image.iter().flat_map(|image| &image.layers).map(|layer| store.path(*layer)).collect();
        let mut plan = match (launch.spec.source.command(), image) {
            (None, Some(image)) => {
                let mut plan = Plan { layers, ..of_image(image, &launch.spec, host.has_many_users)? };
                plan.is_init = is_init(&plan, &launch.spec);
                match image.settings.volumes.clone() {
                    Some(volumes) if host.has_writable_images() => {
                        Plan { folders: volumes.into_keys().map(PathBuf::from).collect(), ..plan }
                    }
                    Some(volumes) => blocking(move || Ok(with_volumes(plan, volumes.into_keys())))
                        .await
                        .map_err(refused("find the image's volumes"))?,
                    None => plan,
                }
            }
            (command, _) => {
                if let Some(own) = layers.last() {
                    package::date(own, launch.file_time).await.map_err(refused("date the package"))?;
                }
                self.of_command(command.unwrap_or_default(), &layers, launch.by_admin).await?
            }
        };
        plan.command = launch.with_secrets(plan.command);
        plan.health_command = launch.with_secrets(launch.spec.app.health_command.clone().unwrap_or_default());
        plan.may_grow = launch.spec.container.memory_grows;
        plan.owns_stacked = host.has_many_users;
        plan.has_shared_users = launch.volumes.iter().any(|volume| volume.is_shared);
        plan.mounts = launch.volumes.iter().map(|volume| mount(volume, &plan.working_dir)).collect();
        let is_forwarder = plan.command[0] == FORWARDER;
        if launch.spec.adapted().is_some() || launch.inherited.is_some() || is_forwarder {
            let adapter =
                self.adapter.get_or_try_init(|| MountedAdapter::find(self.adapter_path.clone())).await;
            let adapter = adapter.map_err(refused("find the adapter"))?;
            plan.shared.extend(adapter.files().map(|(inside, file)| (inside.into(), file.to_owned())));
            if let Some(protocol) = launch.spec.adapted().or(is_forwarder.then_some("forward")) {
                plan.command.splice(..0, adapter.command(protocol));
            }
            if let Some(tar) = &launch.inherited {
                plan.shared.insert(MountedAdapter::INHERITED.into(), tar.clone());
                plan.command.splice(..0, adapter.inheriting());
            }
        }
        Ok(plan)
    }

    async fn of_command(
        &self,
        command: &[String],
        layers: &[PathBuf],
        by_admin: bool,
    ) -> Result<Plan, EngineError> {
        let mut plan = Plan { command: command.to_vec(), ..empty() };
        for path in &self.visible {
            // Such as `/lib`, which leads to `/usr/lib`. A link is cheaper than a mount.
            match fs::read_link(path).ok().filter(|target| target.starts_with("usr")) {
                Some(target) => plan.links.insert(path.clone(), target),
                None => plan.shared.insert(path.clone(), path.clone()),
            };
        }
        plan.files.insert("/etc/passwd".into(), b"nobody:x:65534:65534::/tmp:/bin/sh\n".into());
        plan.files.insert("/etc/group".into(), b"nogroup:x:65534:\n".into());
        let program = command.first().map_or("", String::as_str);
        if let Some(own) = layers.last() {
            plan.stacked.insert(PACKAGE.into(), layers.to_vec());
            plan.links.insert("/var/task".into(), PACKAGE.into());
            plan.working_dir = PACKAGE.into();
            let layout = self.add_environment(&mut plan, own).await?;
            let is_packed = |path: &Path| {
                let has = |path| layers.iter().any(|layer| layer.join(path).symlink_metadata().is_ok());
                path.strip_prefix(PACKAGE).is_ok_and(has)
            };
            if let Some(found) = layout.find(program, is_packed)
                && !own.join(program).is_file()
            {
                plan.command[0] = found.display().to_string();
                return Ok(plan);
            }
            if !program.starts_with('/')
                && (program.contains('/')
                    || layers.iter().any(|layer| layer.join(program).symlink_metadata().is_ok()))
            {
                plan.command[0] = format!("{PACKAGE}/{program}");
                return Ok(plan);
            }
        }
        if [FILE_SERVER, FORWARDER].contains(&program) {
            return Ok(plan);
        }
        let found = self.host_program(program, by_admin).await;
        let found = found.map_err(|error| EngineError::NoSuchProgram {
            program: program.to_owned(),
            source: error.into(),
        })?;
        let hidden = found.needs.iter().filter(|path| !self.is_visible(path));
        plan.shared.extend(hidden.map(|path| (path.clone(), path.clone())));
        plan.command[0] = found.path.display().to_string();
        Ok(plan)
    }

    /// Adds the environment that an unpacked package describes.
    async fn add_environment(&self, plan: &mut Plan, package: &Path) -> Result<Layout, EngineError> {
        let mut described = Environment::of_package(package).map_err(refused("read the package"))?;
        if described.python.is_some() {
            let choosing = blocking(move || Ok(environment::for_this_host(described)));
            described = choosing.await.map_err(refused("find the host's Python"))?;
        }
        let mut provided = BTreeMap::new();
        for name in described.wanted() {
            // If the command needs it, its own lookup says what is missing.
            let Ok(found) = self.host_program(name, false).await else { continue };
            let hidden = found.needs.iter().filter(|path| !self.is_visible(path));
            plan.shared.extend(hidden.map(|path| (path.clone(), path.clone())));
            provided.insert(name, found.path.canonicalize().unwrap_or_else(|_| found.path.clone()));
        }
        let layout = described.layout(Path::new(environment::ROOT), Path::new(PACKAGE), &provided);
        plan.links.extend(layout.links.clone());
        plan.files.extend(layout.files.clone());
        plan.env.extend(layout.variables(|name| plan.env.get(name).cloned()));
        Ok(layout)
    }

    /// All accounts may run programs in the node's PATH or in a visible folder. Other files may be private.
    async fn host_program(&self, program: &str, by_admin: bool) -> io::Result<Arc<HostProgram>> {
        let path = if program.contains('/') {
            std::path::absolute(program)?
        } else {
            host_runtime::find(program).ok_or_else(|| io::Error::other("it is not in the node's PATH"))?
        };
        if program.contains('/')
            && !by_admin
            && !(self.is_visible(&path) && self.is_visible(&path.canonicalize()?))
        {
            let advice = "sandboxes see only the host's system directories and `engine.host_paths`: deploy it as a package";
            return Err(io::Error::other(advice));
        }
        let real = path.canonicalize()?;
        if self.is_visible(&real) {
            return Ok(Arc::new(HostProgram {
                path: if self.is_visible(&path) { path } else { real },
                needs: Vec::new(),
            }));
        }
        let known = self.programs.lock().get(&real).cloned();
        if let Some(known) = known.filter(|known| known.needs.iter().all(|path| path.exists())) {
            return Ok(known);
        }
        let examined = Arc::new(blocking(move || HostProgram::examine(&path)).await?);
        self.programs.lock().insert(real, Arc::clone(&examined));
        Ok(examined)
    }

    fn is_visible(&self, path: &Path) -> bool {
        path.components().all(|part| part != Component::ParentDir)
            && self.visible.iter().any(|folder| path.starts_with(folder))
    }
}

fn of_image(image: &Image, spec: &Spec, has_many_users: bool) -> Result<Plan, EngineError> {
    let settings = image.settings.clone();
    let own = (*spec.container).clone();
    let given = |text: Option<String>| text.filter(|text| !text.is_empty());
    // As with Docker, another entry point does not get the image's arguments. With Lambda it does.
    let keeps_args = own.entrypoint.is_none() || spec.adapted().is_some();
    let image_args = if keeps_args { settings.cmd } else { None };
    let args = own.args.or(image_args);
    // `[""]` resets the entry point of a base image.
    let entrypoint = own.entrypoint.or(settings.entrypoint).filter(|words| words != &[""]);
    let mut plan = Plan {
        command: entrypoint.into_iter().chain(args).flatten().collect(),
        user: given(own.user.or(settings.user))
            .unwrap_or_else(|| if has_many_users { "root" } else { NOBODY }.into()),
        has_many_users,
        working_dir: given(own.working_dir.or(settings.working_dir)).unwrap_or_else(|| "/".into()).into(),
        ..empty()
    };
    if plan.command.is_empty() {
        let image = spec.source.image().unwrap_or_default().into();
        let problem = "it has no ENTRYPOINT or CMD".into();
        return Err(EngineError::BadImage { image, problem });
    }
    let variables = settings.env.iter().flatten().filter_map(|variable| variable.split_once('='));
    plan.env.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(plan)
}

/// Whether an image starts an init system. Some start that of s6-overlay from a script of their own.
fn is_init(plan: &Plan, spec: &Spec) -> bool {
    let has_s6 = || plan.layers.iter().any(|layer| layer.join("etc/s6-overlay").symlink_metadata().is_ok());
    spec.adapted().is_none()
        && (plan.command[0] == "/init" || spec.container.entrypoint.is_none() && has_s6())
}

fn mount(volume: &crate::Mount, working_dir: &Path) -> muster_sandbox::Mount {
    let path = Path::new("/").join(working_dir).join(&volume.path);
    let (target, link) = match volume.file_name() {
        Some(_) => (Path::new(crate::volumes::FILES_IN_CONTAINER).join(volume.name.as_str()), Some(path)),
        None => (path, None),
    };
    muster_sandbox::Mount {
        source: volume.source.clone(),
        is_device: volume.is_device,
        is_mapped: !volume.is_shared,
        is_read_only: false,
        target,
        link,
    }
}

/// The layers that may have files at the path of a volume, and the path within them.
pub(super) fn layers_at(plan: &Plan, path: &str) -> Option<(Vec<PathBuf>, PathBuf)> {
    let path = plan.working_dir.join(path);
    let (layers, path) = match plan.stacked.iter().next() {
        Some((top, layers)) => (layers, path.strip_prefix(top).ok()?),
        None => (&plan.layers, path.as_path()),
    };
    Some((layers.clone(), layer::resolve(layers, path)?))
}

fn with_volumes(mut plan: Plan, volumes: impl Iterator<Item = String>) -> Plan {
    for volume in volumes.map(PathBuf::from) {
        // Otherwise the mount point would hide a link above it, such as `/var/run`.
        let is_free = |path: &PathBuf| {
            path.parent().is_some() && !["/proc", "/dev", "/sys"].iter().any(|own| path.starts_with(own))
        };
        plan.volumes.push(layer::resolve(&plan.layers, &volume).filter(is_free).unwrap_or(volume));
    }
    plan
}

/// Adds what belongs to the instance and its sandbox. `names`: further lines of `/etc/hosts`.
pub(super) fn complete(
    plan: &mut Plan,
    launch: &Launch,
    address: SocketAddr,
    cgroups: &Cgroups,
    names: &[(Ipv4Addr, String)],
) {
    let ip = address.ip();
    let name = launch.spec.container.host_name.clone().unwrap_or_else(|| launch.instance.to_string());
    for (name, value) in launch.default_variables() {
        plan.env.entry(name).or_insert(value);
    }
    // The JVM ignores all cgroups if it misses one that it knows, such as `cpuset`.
    let memory = launch.spec.memory_mb;
    let cores = launch.spec.cpu_millis.div_ceil(1000).max(1);
    // A heap grows to its limit before it is collected in earnest.
    let percent = if plan.may_grow { 25 } else { 75 };
    let limits =
        format!("-XX:MaxRAM={memory}m -XX:MaxRAMPercentage={percent} -XX:ActiveProcessorCount={cores}");
    plan.env.entry("JAVA_TOOL_OPTIONS".into()).or_insert(limits);
    plan.env
        .extend(launch.reach.variables(|name, service| Some(format!("{name}{DOMAIN}:{}", service.port()))));
    let mut variables = launch.environment(address.port());
    variables.extend(launch.secret_env.reveal());
    if launch.spec.source.command().is_some() {
        environment::keep_paths(&plan.env, &mut variables);
    }
    plan.env.extend(variables);
    let bind = if ip.is_loopback() { ip } else { [0; 4].into() };
    plan.command = launch.expand(&plan.command, (bind, address.port()).into());
    plan.volume_mb = Some(muster_image::start::volume_mb(launch.spec.memory_mb));
    let (resolv_conf, of_host) = if ip.is_loopback() {
        // Connections from elsewhere would bypass the API keys.
        plan.env.insert("MUSTER_BIND_ADDRESS".into(), ip.to_string());
        // A service may have several lines in `/etc/hosts`.
        plan.files.insert("/etc/host.conf".into(), b"multi on\n".into());
        ["/etc/resolv.conf", "/etc/hosts"].map(|file| fs::read_to_string(file).unwrap_or_default()).into()
    } else {
        (muster_hostnet::names::HostNames::current().resolv_conf(), String::new())
    };
    plan.files.insert("/etc/resolv.conf".into(), resolv_conf.into());
    // A server reaches itself directly, also before it is ready, and may listen at its own name.
    let is_own = |name: &String| match launch.reach.services.get(name) {
        Some(Some(Target::Function { name, .. })) => {
            *name == launch.function && launch.spec.app.stack.is_some()
        }
        _ => false,
    };
    let line = |(address, name): &(Ipv4Addr, String)| {
        if is_own(name) { format!("{ip} {name}\n") } else { format!("{address} {name}\n") }
    };
    let names: String = names.iter().map(line).collect();
    plan.files.insert(
        "/etc/hosts".into(),
        format!("127.0.0.1 localhost\n::1 localhost\n{ip} {name}\n{names}{of_host}").into(),
    );
    plan.files.insert("/etc/hostname".into(), format!("{name}\n").into());
    // As in a container. The templates of OpenFaaS pass it to their handlers.
    plan.env.entry("HOSTNAME".into()).or_insert_with(|| name.clone());
    plan.host_name = name;
    plan.shared.extend(cgroups.views());
    plan.shared.extend(Path::new(PROCESSORS).exists().then(|| (PROCESSORS.into(), PROCESSORS.into())));
    for (name, value) in &launch.secrets {
        let path = Path::new(secrets::IN_CONTAINER).join(name.as_str());
        plan.files.insert(path.clone(), value.reveal().into());
        plan.private_files.push(path);
    }
    if !launch.secrets.is_empty() {
        plan.env.insert(secrets::VARIABLE.into(), secrets::IN_CONTAINER.into());
        plan.links.insert(secrets::FOR_OPENFAAS.into(), secrets::IN_CONTAINER.into());
        // A volume would hide them.
        plan.volumes.retain(|volume| {
            !Path::new(secrets::IN_CONTAINER).starts_with(volume) && volume != secrets::FOR_OPENFAAS
        });
    }
}
