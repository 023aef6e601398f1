//! A [`Deployment`] gives a function a new version. `up`, `deploy`, `apply`, `promote` and `rollback` differ only in where its spec
//! comes from.
//!
//! [`source`] makes the spec and its packages. A node [`plan`]s the deployment, and refuses what would do harm. Its execution
//! uploads the packages, creates the missing [`secrets`], and sends the spec. [`wait`] follows it until it serves.

pub(crate) mod accessories;
pub(crate) mod clone;
pub(crate) mod commit;
pub(crate) mod image;
pub(crate) mod keep;
pub(crate) mod plan;
pub(crate) mod secrets;
mod slow_start;
pub(crate) mod source;
pub(crate) mod volumes;
pub(crate) mod wait;
pub(crate) mod workers;

use std::collections::BTreeSet;

use muster_client::api::{Change, Consequence, DeployOptions, Function, FunctionSpec};
use muster_client::{Client, PutOptions};

use self::clone::Cloning;
use self::keep::Kept;
use self::secrets::Secrets;
use self::source::Packed;
use crate::completion;
use crate::consent::Consent;
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::project::package::Upload;
use crate::ticket::{Ticket, patiently};

/// The options of every command that deploys.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct Flags {
    #[command(flatten)]
    pub(crate) consent: Consent,
    /// Print what would change, and change nothing. Fails if the cluster would refuse it
    #[arg(long)]
    pub(crate) plan: bool,
}

/// The `--owner` option of the commands that deploy a file, which may name a stranger's function by accident.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct Owners {
    /// Replace a function even if it belongs to this account, which stays its owner. Can be repeated
    #[arg(long = "owner", value_name = "ACCOUNT", add = completion::accounts())]
    accepted: Vec<String>,
}

pub(crate) struct Deployment {
    pub(crate) name: String,
    pub(crate) origin: Origin,
    /// The function that it replaces, if the caller may see one.
    pub(crate) before: Option<Function>,
    pub(crate) options: DeployOptions,
    pub(crate) secrets: Secrets,
    pub(crate) kept: Kept,
    pub(crate) cloning: Option<Cloning>,
    /// In the order of their upload.
    packages: Vec<Upload>,
}

pub(crate) enum Origin {
    Spec(Box<FunctionSpec>),
    /// This version, or the last one that worked.
    Earlier(Option<u64>),
}

/// A deployment that the cluster has accepted.
pub(crate) struct Deployed {
    /// With the version that it has made.
    pub(crate) function: Function,
    pub(crate) before: Option<Function>,
    kept: Kept,
}

impl Owners {
    /// What the option allows for the function that is deployed now.
    pub(crate) fn allowed(&self, function: Option<&Function>) -> Option<Consequence> {
        self.accepted.contains(&function?.owner).then_some(Consequence::Replace)
    }
}

impl Deployment {
    pub(crate) fn of_spec(packed: Packed, before: Option<Function>) -> Deployment {
        let Packed { name, spec, packages, dir, composed } = packed;
        let secrets = Secrets::of_project(dir, &name, composed);
        Deployment { packages, secrets, ..Deployment::new(name, Origin::Spec(Box::new(spec)), before) }
    }

    pub(crate) fn new(name: String, origin: Origin, before: Option<Function>) -> Deployment {
        Deployment {
            name,
            origin,
            before,
            options: DeployOptions::default(),
            secrets: Secrets::default(),
            kept: Kept::default(),
            cloning: None,
            packages: Vec::new(),
        }
    }

    /// Prints the plan if the flags ask for that, and returns `None`. Otherwise executes the deployment.
    pub(crate) async fn run(
        mut self,
        context: &Context,
        ticket: &Ticket,
        flags: &Flags,
        owners: &Owners,
    ) -> Result<Option<Deployed>, Failure> {
        let mut allowed = flags.consent.allowed();
        allowed.extend(owners.allowed(self.before.as_ref()));
        if flags.plan {
            self.options.look_up_image = true;
            return plan::show(context, &self.name.clone(), self.changes(ticket).await?, &allowed)
                .await
                .map(|()| None);
        }
        self.refuse_early(ticket, &flags.consent, &mut allowed).await?;
        self.execute(ticket, &flags.consent, allowed).await.map(Some)
    }

    /// The requests of the execution, as a node plans them. The last one makes the version.
    pub(crate) async fn changes(&mut self, ticket: &Ticket) -> Result<Vec<Change>, Failure> {
        let name = self.name.clone();
        let spec = match &self.origin {
            Origin::Spec(spec) => spec.clone(),
            Origin::Earlier(to) => return Ok(vec![Change::RollBack { name, to: *to }]),
        };
        let mut changes = Vec::new();
        if self.before.as_ref().is_none_or(|before| !packages_of(&before.spec).eq(packages_of(&spec))) {
            for package in &mut self.packages {
                let (digest, bytes) = package.measure()?;
                changes.push(Change::PutPackage { digest, bytes });
            }
        }
        let missing = self.secrets.missing(ticket, &spec, self.before.as_ref()).await?;
        let given = self.secrets.given.iter().map(|(name, _)| name.clone());
        changes.extend(
            given.chain(missing.into_iter().map(|it| it.name)).map(|name| Change::PutSecret { name }),
        );
        changes.push(Change::PutFunction { name, spec, options: self.options });
        Ok(changes)
    }

    /// Has a node find the consequences before anything is stored. `allowed` gains what the person at a terminal agrees to.
    async fn refuse_early(
        &mut self,
        ticket: &Ticket,
        consent: &Consent,
        allowed: &mut BTreeSet<Consequence>,
    ) -> Result<(), Failure> {
        // The files that `--keep` takes are not in the spec yet.
        if self.before.is_none() || !self.kept.is_empty() {
            return Ok(());
        }
        let changes = self.changes(ticket).await?;
        if changes.len() == 1 {
            return Ok(());
        }
        // The execution reports any other refusal, with its code and its hints.
        let effects = plan::effects(&ticket.client, changes).await.unwrap_or_default();
        consent.require(&effects.iter().flat_map(|effect| &effect.harms).collect::<Vec<_>>(), allowed)
    }

    /// `allowed`: the consequences that the user has named or agreed to.
    pub(crate) async fn execute(
        mut self,
        ticket: &Ticket,
        consent: &Consent,
        allowed: BTreeSet<Consequence>,
    ) -> Result<Deployed, Failure> {
        let client = &ticket.client;
        let name = &self.name;
        let allowing = client.clone().allowing(allowed);
        let function = match &mut self.origin {
            Origin::Earlier(to) => {
                let sent = consent.send(&allowing, async |client| client.roll_back(name, *to).await).await;
                sent.changing(format_args!("roll back function `{name}`"))?
            }
            Origin::Spec(spec) => {
                for package in self.packages {
                    crate::packages::upload(client, package).await?;
                }
                self.kept.apply(client, name, spec).await?;
                self.secrets.create_missing(ticket, spec, self.before.as_ref()).await?;
                self.secrets.update(ticket, &allowing, name, spec, self.before.as_ref()).await?;
                crate::unknown::warn_of_reset(client);
                let options = put_options(client, self.options, self.cloning.as_ref()).await?;
                let put =
                    async |client: &Client| patiently(|| client.replace_function(name, spec, &options)).await;
                consent.send(&allowing, put).await.changing(format_args!("deploy function `{name}`"))?.1
            }
        };
        if let Some(warning) = &function.warning {
            note(&format!("warning: function `{name}`: {warning}"));
        }
        self.kept.save()?;
        if let Some(cloning) = &self.cloning {
            cloning.finish(client, name, &function.spec).await?;
        }
        Ok(Deployed { function, before: self.before, kept: self.kept })
    }
}

impl Deployed {
    /// Whether the cluster had this version already.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.version == self.function.version)
    }

    /// The files that `--keep` takes move only when the new version starts.
    pub(crate) fn moves_files(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Waits until its version serves. Its workers may not run yet.
    pub(crate) async fn wait_for_app(&self, context: &Context) -> Result<Function, Failure> {
        let ready = wait::for_one(context, &self.function, self.is_unchanged()).await;
        ready.inspect_err(|_| volumes::after_failure(&self.function.name, &self.function.spec, &self.kept))
    }

    /// Waits until its version serves, and its workers run.
    pub(crate) async fn wait(&self, context: &Context) -> Result<Function, Failure> {
        let app = self.wait_for_app(context).await?;
        wait::for_parts(context, &app).await.map(|()| app)
    }
}

/// Call it right before the request, because a clone takes its snapshots.
async fn put_options(
    client: &Client,
    planned: DeployOptions,
    cloning: Option<&Cloning>,
) -> Result<PutOptions, Failure> {
    let mut options = match cloning {
        Some(cloning) => cloning.begin(client).await?,
        None => PutOptions::default(),
    };
    options.restart = planned.restart;
    options.if_version = planned.if_version;
    options.keep_access = planned.keep_access;
    Ok(options)
}

fn packages_of(spec: &FunctionSpec) -> impl Iterator<Item = &String> {
    let of_accessories = spec.accessories.values().flat_map(|it| [&it.package, &it.container.files]);
    [&spec.package, &spec.container.files].into_iter().chain(of_accessories).flatten()
}
