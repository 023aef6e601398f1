//! A step has the requests that bring one function, plan or account into line with its file.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use muster_client::api::{Change, Function, FunctionSpec};
use muster_client::{Client, Error, PutOptions};
use serde::Serialize;
use serde_json::{Value, json};

use super::Present;
use super::directory::{Content, Directory, Resource};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::project::package::Upload;
use crate::up::accessories::{self, Images, Prepared};
use crate::up::{self, Packed};
use crate::{deploy, project};

/// In the order of creation: each kind may refer to those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Plan,
    Account,
    #[default]
    Function,
    Connector,
}

#[derive(Default)]
pub(super) struct Step {
    pub(super) kind: Kind,
    pub(super) name: String,
    /// `None` for a deletion.
    pub(super) file: Option<PathBuf>,
    pub(super) changes: Vec<Change>,
    /// Sent once the function is ready: they give it routes that others serve until then.
    pub(super) handover: Vec<Change>,
    /// The routes before and after the run, if the handover of another step takes some.
    pub(super) lost_routes: Option<(Value, Value)>,
    /// The resource before and after the run, if it changes.
    pub(super) views: Option<(Option<Value>, Option<Value>)>,
    /// Whether settings of the function must be reset.
    pub(super) has_drift: bool,
    /// What was set outside the file, and stays.
    pub(super) unmanaged: Vec<String>,
    /// Why a resource without a file is not deleted.
    pub(super) kept: Option<String>,
    /// About when a plan or its prices begin.
    pub(super) note: Option<String>,
    /// Whether the function's release has failed. Deploying the same spec runs it again.
    pub(super) retries_release: bool,
    /// What its requests must allow.
    pub(super) harms: Vec<muster_client::api::Harm>,
    spec: Option<FunctionSpec>,
    uploads: bool,
}

/// The built projects and connectors.
#[derive(Default)]
pub(super) struct Builds {
    by_name: BTreeMap<String, Packed>,
    /// Those of the function files that are no project.
    accessories: BTreeMap<String, Prepared>,
    /// The generated projects of connectors, which have their packages.
    generated: Vec<tempfile::TempDir>,
    /// The specs of the images that are not built, with what each image declares.
    images: BTreeMap<String, FunctionSpec>,
}

impl Builds {
    pub(super) async fn of(context: &Context, directory: &Directory) -> Result<Builds, Failure> {
        let mut builds = Builds::default();
        for Resource { name, file, content } in &directory.resources {
            if let Content::Function(function) = content {
                let dir = file.parent().unwrap_or(file);
                let prepared = accessories::prepare(&context.client, dir, function, Images::Build).await?;
                builds.accessories.insert(name.clone(), prepared);
            }
            if let Content::Function(function) = content
                && function.spec.image.is_some()
            {
                builds.images.insert(name.clone(), deploy::image::spec_of(context, function).await?);
            }
            let dir = match content {
                Content::Project(dir) => dir.clone(),
                Content::Connector(connector) => {
                    let generated = connector.write_project()?;
                    let dir = project::folder(generated.path())?;
                    builds.generated.push(generated);
                    dir
                }
                _ => continue,
            };
            let failed = |_: &Failure| {
                note(&format!("nothing was changed, because {} cannot be built", file.display()))
            };
            builds.by_name.insert(name.clone(), up::pack(context, &dir).await.inspect_err(failed)?);
        }
        Ok(builds)
    }

    /// The packages that a step must upload.
    pub(super) fn take_packages(&mut self, step: &Step) -> Vec<Upload> {
        if !step.uploads {
            return Vec::new();
        }
        let built = self.by_name.get_mut(&step.name).map(|built| &mut built.packages);
        let of_accessories = self.accessories.get_mut(&step.name).map(|prepared| &mut prepared.packages);
        built.or(of_accessories).map(std::mem::take).unwrap_or_default()
    }
}

/// One step for each file.
pub(super) fn of(
    directory: &Directory,
    builds: &mut Builds,
    present: &Present,
) -> Result<Vec<Step>, Failure> {
    let mut steps = Vec::new();
    for resource @ Resource { name, file, content } in &directory.resources {
        let mut step = Step { file: Some(file.clone()), ..Step::new(resource.kind(), name, Vec::new()) };
        match content {
            Content::Plan(plan) => (step.changes, step.note) = present.scheduled.put_plan(name, plan),
            Content::Account(account) => {
                let known = present.accounts.iter().find(|known| known.name == *name);
                if let Some(own) = known.filter(|known| *name == present.caller && known.role != account.role)
                {
                    return Err(Failure::Usage(format!(
                        "in {}: this would change the role of your own account: set `role = \"{}\"`",
                        file.display(),
                        own.role
                    )));
                }
                (step.changes, step.note) = account.changes(known, &present.scheduled);
            }
            Content::Function(function) => {
                let mut spec = builds.images.get(name).unwrap_or(&function.spec).clone();
                let prepared = builds.accessories.get_mut(name).expect("all are prepared");
                spec.accessories.clone_from(&prepared.accessories);
                step.put_function(spec, &mut prepared.packages, present)?;
            }
            Content::Project(_) | Content::Connector(_) => {
                let Packed { spec, packages, .. } = builds.by_name.get_mut(name).expect("all are built");
                step.put_function(spec.clone(), packages, present)?;
            }
        }
        steps.push(step);
    }
    Ok(steps)
}

impl Step {
    pub(super) fn new(kind: Kind, name: &str, changes: Vec<Change>) -> Step {
        Step { kind, name: name.to_owned(), changes, ..Step::default() }
    }

    pub(super) fn put_function(
        &mut self,
        mut spec: FunctionSpec,
        packages: &mut [Upload],
        present: &Present,
    ) -> Result<(), Failure> {
        let known = present.function(self);
        if let Some(known) = known {
            deploy::keep_package(&known.spec, &mut spec);
            self.retries_release = known.health == "release_failed";
        }
        self.uploads = known.is_none_or(|known| !packages_of(&known.spec).eq(packages_of(&spec)));
        if self.uploads {
            for package in packages.iter_mut() {
                let (digest, bytes) = package.measure()?;
                self.changes.push(Change::PutPackage { digest, bytes });
            }
        }
        self.changes.push(put(&self.name, &spec));
        self.spec = Some(spec);
        Ok(())
    }

    /// The spec in its file.
    pub(super) fn spec(&self) -> Option<&FunctionSpec> {
        self.spec.as_ref()
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().chain(&self.handover)
    }

    pub(super) fn has_effect(&self) -> bool {
        self.views.is_some()
    }

    pub(super) fn deletes(&self) -> bool {
        self.file.is_none() && self.has_effect()
    }

    /// Adds a field to the diff.
    pub(super) fn show(&mut self, field: &str, before: Value, after: Value) {
        let views = self.views.get_or_insert_default();
        views.0.get_or_insert_with(|| json!({}))[field] = before;
        views.1.get_or_insert_with(|| json!({}))[field] = after;
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind, self.name)
    }
}

fn packages_of(spec: &FunctionSpec) -> impl Iterator<Item = &String> {
    spec.package.iter().chain(spec.accessories.values().flat_map(|accessory| &accessory.package))
}

pub(super) fn put(name: &str, spec: &FunctionSpec) -> Change {
    Change::PutFunction { name: name.to_owned(), spec: Box::new(spec.clone()) }
}

/// Returns the function that it has deployed.
pub(super) async fn send(client: &Client, change: &Change) -> Result<Option<Function>, Error> {
    match change {
        Change::PutFunction { name, spec } => {
            return Ok(Some(client.replace_function(name, spec, &PutOptions::default()).await?.1));
        }
        Change::TakeRoutes { name, routes } => client.take_routes(name, routes).await?,
        Change::DeleteFunction { name } => client.delete_function(name, true).await?,
        Change::PutPlan { name, plan } => drop(client.put_plan(name, plan).await?),
        Change::DeletePlan { name } => client.delete_plan(name).await?,
        Change::CreateAccount { name, role } => drop(client.create_account(name, *role).await?),
        Change::SetRole { name, role } => drop(client.set_role(name, *role).await?),
        Change::SetLimits { name, limits } => drop(client.set_limits(name, limits).await?),
        Change::AssignPlan { name, plan } => drop(client.assign_plan(name, plan, None).await?),
        Change::SchedulePlan(new) => {
            client.assign_plan(&new.account, &new.plan, Some(new.from.clone())).await?;
        }
        Change::CancelPlanChanges(chosen) => client.cancel_plan_changes(chosen).await?,
        Change::PutGrant { name, pattern, actions } => drop(client.put_grant(name, pattern, actions).await?),
        Change::DeleteGrant { name, pattern } => client.delete_grant(name, pattern).await?,
        Change::DeleteAccount { name } => client.delete_account(name).await?,
        _ => unreachable!("no other change of a step has an effect in the dry run"),
    }
    Ok(None)
}

impl Kind {
    /// Connectors are functions, so both have their names from one set.
    pub(super) fn namespace(self) -> Kind {
        self.min(Kind::Function)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Plan => "plan",
            Kind::Account => "account",
            Kind::Function => "function",
            Kind::Connector => "connector",
        })
    }
}
