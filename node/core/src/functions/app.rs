//! The part of a spec that existing apps need: secrets as variables, a release command, and the rules for workers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    AccessorySpec, Command, InvalidSpec, Parent, Payer, Protocol, Purpose, Spec, SpecEdit, Stack,
    TIMEOUT_MAX, WorkerSpec, check, within,
};
use crate::ids::FunctionName;
use crate::layout::Since;
use crate::secrets::SecretName;
use crate::tenants::Tenancy;
use crate::units::Millis;
use crate::version::Version;

/// Earlier releases cannot decode [`Protocol::None`].
pub const WORKERS_SINCE: Version = Version(10);
/// Variables in `secret_env`. Each start of an instance decrypts them.
pub const SECRET_ENV_MAX: usize = 100;
/// The values of `secret_env` together. Linux usually allows 2 MiB for a process's arguments and environment.
pub const SECRET_ENV_BYTES_MAX: usize = 256 * 1024;
const RELEASE_TIMEOUT: Millis = Millis::from_secs(600);
/// A drain of a host and a deployment with a volume wait for this long.
const STOP_GRACE_MAX: Millis = Millis::from_secs(3600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// Environment variables whose values are the owner's secrets.
    pub secret_env: BTreeMap<String, SecretName>,
    /// A shell command that must succeed before a new version gets requests.
    pub release: Option<String>,
    pub release_timeout: Option<Millis>,
    /// Read it with [`Spec::connector_source`] and [`Spec::parent`].
    #[serde(with = "Since::<11>")]
    pub purpose: Option<Purpose>,
    /// By the ends of their names.
    #[serde(with = "Since::<16>")]
    pub workers: BTreeMap<String, WorkerSpec>,
    /// The time between SIGTERM and SIGKILL. `None`: the host decides.
    #[serde(with = "Since::<16>")]
    pub stop_grace: Option<Millis>,
    /// The Git commit from which the version was deployed.
    #[serde(with = "Since::<16>")]
    pub commit: Option<String>,
    /// By the ends of their names, which are also their host names.
    #[serde(with = "Since::<19>")]
    pub accessories: BTreeMap<String, AccessorySpec>,
    /// Spells out a [`Parent`]. Only the state sets it, in the specs that it derives.
    #[serde(with = "Since::<19>")]
    pub accessory_of: Option<FunctionName>,
    /// What is in effect is [`Function::tenancy`](super::Function::tenancy).
    #[serde(with = "Since::<19>")]
    pub tenants: Option<Tenancy>,
    /// Read it with [`Spec::parent`].
    #[serde(with = "Since::<20>")]
    pub parent: Option<Parent>,
    /// Runs within each instance.
    #[serde(with = "Since::<20>")]
    pub health_command: Option<Vec<String>>,
    #[serde(with = "Since::<20>")]
    pub stack: Option<Stack>,
}

impl App {
    /// How long the release command may run.
    pub fn release_limit(&self) -> Millis {
        self.release_timeout.unwrap_or(RELEASE_TIMEOUT)
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let workers = self.workers.iter().flat_map(|(key, worker)| worker.command.iter().chain([key]));
        let purpose = self.purpose.iter().flat_map(Purpose::texts);
        let accessories = self.accessories.iter().flat_map(|(key, accessory)| accessory.texts().chain([key]));
        let own = self
            .secret_env
            .keys()
            .chain(&self.release)
            .chain(&self.commit)
            .chain(self.health_command.iter().flatten())
            .chain(self.stack.iter().flat_map(Stack::texts));
        own.chain(purpose).chain(self.parent.iter().flat_map(Parent::texts)).chain(workers).chain(accessories)
    }
}

/// Checks a name in `secret_env`.
pub fn check_secret_variable(name: &str) -> Result<(), InvalidSpec> {
    let field = format!("secret_env.{name:.100}");
    let is_plain = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
    // A name with `=` may be a pasted assignment, so it is not repeated.
    check(is_plain, "secret_env", "the name of a variable consists of letters, digits, `_`, `.` and `-`")?;
    check(name != "PORT" && !name.starts_with("MUSTER_"), &field, "is reserved for Muster")?;
    check(name != "PATH", &field, "is needed to find the command: set it in `env`")
}

impl Command {
    /// Whether it deploys a spec with this protocol.
    pub(crate) fn has_protocol(&self, protocol: Protocol) -> bool {
        match self {
            Command::Put { spec, .. } => spec.protocol == protocol,
            Command::Edit { edit, .. } => {
                matches!(&edit.spec, Some(SpecEdit::Deploy { spec, .. } | SpecEdit::Amend { spec }) if spec.protocol == protocol)
            }
            _ => false,
        }
    }
}

impl Spec {
    pub fn is_worker(&self) -> bool {
        self.protocol == Protocol::None
    }

    /// The secrets that instances get, as files or as variables.
    pub fn revealed_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secrets.iter().chain(self.app.secret_env.values())
    }

    /// The secrets in its `secret_env` and in that of its accessories. Unlike a file, a variable does not show its secret's name.
    pub fn secret_variables_mut(&mut self) -> impl Iterator<Item = &mut SecretName> {
        let App { secret_env, accessories, .. } = &mut *self.app;
        secret_env.values_mut().chain(accessories.values_mut().flat_map(|it| it.secret_env.values_mut()))
    }

    pub fn reveals(&self, secret: &SecretName) -> bool {
        self.revealed_secrets().any(|name| name == secret)
    }

    pub(super) fn validate_app(&self) -> Result<(), InvalidSpec> {
        let App { secret_env, release, release_timeout, purpose, stop_grace, commit, .. } = &*self.app;
        if let Some(digits) = commit.as_ref().map(|commit| commit.strip_suffix("-dirty").unwrap_or(commit)) {
            let is_hash =
                (7..=64).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            check(is_hash, "commit", "must be 7 to 64 hexadecimal digits, which `-dirty` may follow")?;
        }
        within("stop_grace_ms", stop_grace.map_or(0, |grace| grace.0), 0, STOP_GRACE_MAX.0)?;
        self.validate_workers()?;
        self.validate_accessories()?;
        self.validate_stack()?;
        self.validate_tenants()?;
        match purpose {
            Some(Purpose::Worker(_)) => check(self.is_worker(), "worker_of", "needs `protocol = \"none\"`")?,
            Some(Purpose::Connector { .. }) => {
                check(self.background.events_to.is_some(), "connector", "needs `sends_events_to`")?
            }
            None => {}
        }
        within("secret_env", secret_env.len() as u64, 0, SECRET_ENV_MAX as u64)?;
        for name in secret_env.keys() {
            check_secret_variable(name)?;
            let problem = "is also in `env`: remove one of the two";
            check(!self.env.contains_key(name), &format!("secret_env.{name}"), problem)?;
        }
        if let Some(line) = release {
            check(!line.trim().is_empty(), "release", "must be a shell command")?;
            check(!line.contains('\0'), "release", "must not contain a NUL character")?;
        }
        if let Some(words) = &self.app.health_command {
            check(
                words.first().is_some_and(|it| !it.is_empty()),
                "health_command",
                "must begin with an executable",
            )?;
            check(
                words.iter().all(|it| !it.contains('\0')),
                "health_command",
                "must not contain a NUL character",
            )?;
        }
        if let Some(timeout) = release_timeout {
            check(release.is_some(), "release_timeout_ms", "needs a `release`")?;
            within("release_timeout_ms", timeout.0, 1, TIMEOUT_MAX.0)?;
        }
        if self.is_worker() { self.validate_worker() } else { Ok(()) }
    }

    fn validate_worker(&self) -> Result<(), InvalidSpec> {
        let problem = "a worker (`protocol = \"none\"`) gets no requests: leave this out";
        self.refuse_request_settings(problem)?;
        check(self.payer == Payer::Owner, "payer", problem)
    }

    /// Refuses the settings that depend on HTTP requests.
    pub(super) fn refuse_request_settings(&self, problem: &str) -> Result<(), InvalidSpec> {
        check(self.routes.is_empty(), "routes", problem)?;
        check(self.webhook.is_none(), "webhook", problem)?;
        check(
            self.background.schedules.iter().all(|schedule| schedule.command.is_some()),
            "schedules",
            problem,
        )?;
        check(self.background.events.is_empty(), "events", problem)?;
        check(self.background.on_success.is_none(), "on_success", problem)?;
        check(self.background.on_failure.is_none(), "on_failure", problem)?;
        check(self.traffic.units.is_empty(), "units", problem)?;
        check(self.traffic.allowed_paths.is_none(), "allowed_paths", problem)?;
        check(self.traffic.public_paths.is_empty(), "public_paths", problem)
    }
}
