//! The accessories of an app, such as its database. Each is a TCP function of its own, which the state derives from the app's
//! newest version that declares it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::workers::derive_part;
use super::{
    App, ChildKind, Container, EngineKind, FORWARDER, Functions, Hosting, InvalidSpec, Program, Protocol,
    Publish, ScalingPolicy, Source, Spec, Stack, TCP_CONCURRENCY, check, within,
};
use crate::ids::{FunctionName, PackageDigest};
use crate::layout::Since;
use crate::secrets::SecretName;
use crate::services::is_host_name;
use crate::units::Millis;
use crate::volumes::VolumeSpec;

/// Accessories of one app. Each deployment changes all of them in one step.
const ACCESSORIES_MAX: u64 = 16;
/// Aliases of one accessory. Each instance of the app gets an address for each.
const ALIASES_MAX: u64 = 8;
/// A database that is killed before it has written its checkpoint must recover at its next start.
const STOP_GRACE: Millis = Millis::from_secs(30);
/// The annotation with the [`revision`](AccessorySpec::revision) of an accessory, or of an app with a stack.
pub const REVISION: &str = "muster/revision";
/// Marks an accessory that runs the package or image of its app.
const RUNS_CODE_OF_APP: &str = "muster/runs-code-of-app";
/// Marks a worker whose app has accessories.
pub(super) const REACHES_ACCESSORIES: &str = "muster/reaches-accessories";

/// The fields mean what they do in a [`Spec`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessorySpec {
    /// Without it and `package`, the `command` runs in the package or image of the app.
    pub image: Option<String>,
    pub command: Option<Vec<String>>,
    pub package: Option<PackageDigest>,
    /// Has no meaning, except that another value is a change.
    pub revision: Option<String>,
    pub container: Container,
    pub port: u16,
    /// Its host names besides its key.
    pub aliases: Vec<String>,
    pub readiness_path: Option<String>,
    pub env: BTreeMap<String, String>,
    pub secret_env: BTreeMap<String, SecretName>,
    pub secrets: BTreeSet<SecretName>,
    pub memory_mb: u32,
    pub cpu_millis: u32,
    pub scaling: ScalingPolicy,
    pub volumes: Vec<VolumeSpec>,
    pub startup_timeout: Millis,
    pub stop_grace: Option<Millis>,
    #[serde(with = "Since::<20>")]
    pub has_disposable_files: bool,
    #[serde(with = "Since::<20>")]
    pub health_command: Option<Vec<String>>,
    #[serde(with = "Since::<20>")]
    pub egress: Option<Vec<String>>,
    #[serde(with = "Since::<20>")]
    pub publish: Publish,
    #[serde(with = "Since::<20>")]
    pub stack: Option<Stack>,
}

impl AccessorySpec {
    pub(crate) fn runs_code_of_app(&self) -> bool {
        let is_forwarder = self.command.iter().flatten().next().is_some_and(|program| program == FORWARDER);
        self.image.is_none() && self.package.is_none() && !is_forwarder
    }

    /// The spec of its function. `of_app` is the spec that declares it. `code_of_app` counts only if it has no code of its own.
    pub(crate) fn derive(&self, app: &FunctionName, of_app: &Spec, code_of_app: &Source) -> Spec {
        let mut annotations = BTreeMap::new();
        annotations.extend(self.revision.clone().map(|revision| (REVISION.to_owned(), revision)));
        let mut image = self.image.as_deref();
        let mut package = self.package;
        if self.runs_code_of_app() {
            image = code_of_app.image();
            package = code_of_app.package;
            annotations.insert(RUNS_CODE_OF_APP.to_owned(), String::new());
        }
        let mut container = self.container.clone();
        let program = match image {
            Some(image) => {
                container.args = self.command.clone().or(container.args);
                Program::Image(image.to_owned())
            }
            None => Program::Command(self.command.clone().unwrap_or_default()),
        };
        let mut spec = Spec {
            protocol: Protocol::Tcp,
            concurrency: TCP_CONCURRENCY,
            container: Box::new(container),
            port: self.port,
            readiness_path: self.readiness_path.clone(),
            env: self.env.clone(),
            secrets: self.secrets.clone(),
            memory_mb: self.memory_mb,
            cpu_millis: self.cpu_millis,
            scaling: self.scaling.clone(),
            startup_timeout: self.startup_timeout,
            hosting: Box::new(Hosting {
                volumes: self.volumes.clone(),
                has_disposable_files: self.has_disposable_files,
                egress: self.egress.clone(),
                ..Hosting::default()
            }),
            annotations,
            app: Box::new(App {
                accessory_of: Some(app.clone()),
                health_command: self.health_command.clone(),
                stack: self.stack.clone(),
                secret_env: self.secret_env.clone(),
                stop_grace: Some(self.stop_grace.unwrap_or(STOP_GRACE)),
                ..App::default()
            }),
            ..Spec::new(Source { program, package })
        };
        if self.publish != Publish::No {
            spec.protocol = Protocol::Http1;
            spec.public = self.publish == Publish::AsApp && of_app.public;
            spec.timeout = of_app.timeout;
            spec.hosting.body_max_bytes = of_app.hosting.body_max_bytes;
            spec.close_old_versions = true;
        }
        spec
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let single = self.image.iter().chain(&self.revision).chain(&self.readiness_path);
        single
            .chain(self.command.iter().chain(&self.health_command).flatten())
            .chain(self.container.texts())
            .chain(&self.aliases)
            .chain(self.egress.iter().flatten())
            .chain(self.stack.iter().flat_map(Stack::texts))
            .chain(self.env.iter().flat_map(|(name, value)| [name, value]))
            .chain(self.secret_env.keys())
            .chain(self.volumes.iter().map(|volume| &volume.path))
    }
}

impl Spec {
    /// The name and spec of each accessory.
    ///
    /// # Errors
    /// If one of them is invalid.
    pub fn accessories(&self, app: &FunctionName) -> Result<Vec<(FunctionName, Spec)>, InvalidSpec> {
        let declared = self.app.accessories.iter();
        declared
            .map(|(key, it)| derive_part(app, "accessories", key, it.derive(app, self, &self.source)))
            .collect()
    }

    /// Its own package, and those of its accessories.
    pub fn packages(&self) -> impl Iterator<Item = PackageDigest> {
        let of_accessories = self.app.accessories.values().flat_map(|it| [it.package, it.container.files]);
        [self.source.package, self.container.files].into_iter().chain(of_accessories).flatten()
    }

    /// Whether it keeps the image that its tag has meant for `earlier`. Another revision resolves the tag again.
    pub(crate) fn keeps_image_of(&self, earlier: &Spec) -> bool {
        self.source == earlier.source && self.revision() == earlier.revision()
    }

    fn revision(&self) -> Option<&String> {
        self.annotations.get(REVISION)
    }

    /// The secrets that its instances or those of its accessories get. Those who manage it can read all of them.
    pub(crate) fn readable_secrets(&self) -> impl Iterator<Item = &SecretName> {
        let accessories = self.app.accessories.values();
        self.revealed_secrets()
            .chain(accessories.flat_map(|it| it.secrets.iter().chain(it.secret_env.values())))
    }

    pub fn is_accessory(&self) -> bool {
        self.parent().is_some_and(|parent| parent.kind == ChildKind::Accessory)
    }

    /// Whether its instances may connect to accessories.
    pub fn reaches_accessories(&self) -> bool {
        !self.app.accessories.is_empty()
            || self.is_accessory()
            || self.annotations.contains_key(REACHES_ACCESSORIES)
    }

    /// The Docker engine relays no connections.
    pub fn is_offered_by(&self, engine: EngineKind) -> bool {
        let needs_sandbox = self.reaches_accessories() || self.needs_sandbox();
        self.hosting.is_offered_by(engine) && !(engine == EngineKind::Docker && needs_sandbox)
    }

    /// Checks what the specs of their functions do not show.
    pub(super) fn validate_accessories(&self) -> Result<(), InvalidSpec> {
        let accessories = &self.app.accessories;
        within("accessories", accessories.len() as u64, 0, ACCESSORIES_MAX)?;
        check(accessories.is_empty() || self.followed_app().is_none(), "accessories", "are only for an app")?;
        let mut host_names = BTreeSet::new();
        let mut add_host_name = |field: &str, name: &String| {
            let lower = name.to_ascii_lowercase();
            let is_usable = is_host_name(name) && lower != "localhost";
            check(is_usable, field, &format!("`{name:.100}` cannot be its host name"))?;
            check(host_names.insert(lower), field, &format!("the host name `{name}` is used twice"))
        };
        let own = self.app.stack.as_ref().map_or(&[][..], |stack| &stack.aliases);
        within("stack.aliases", own.len() as u64, 0, ALIASES_MAX)?;
        own.iter().try_for_each(|name| add_host_name("stack.aliases", name))?;
        for (key, accessory) in accessories {
            let field = format!("accessories.{key:.100}");
            let AccessorySpec { image, command, container, aliases, .. } = accessory;
            check(!self.app.workers.contains_key(key), &field, "a worker has the same name")?;
            check(image.is_some() || command.is_some(), &field, "give an `image` or a `command`")?;
            let problem = "give either `command` or `container.args`, not both";
            check(command.is_none() || container.args.is_none(), &field, problem)?;
            within(&format!("{field}.aliases"), aliases.len() as u64, 0, ALIASES_MAX)?;
            aliases.iter().chain([key]).try_for_each(|name| add_host_name(&field, name))?;
        }
        Ok(())
    }
}

impl Functions {
    pub fn is_accessory(&self, name: &FunctionName) -> bool {
        self.by_name.get(name).is_some_and(|function| function.current().spec.is_accessory())
    }
}
