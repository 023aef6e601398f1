//! A step has the requests that bring one function, plan or account into line with its file.

use std::fmt;
use std::path::PathBuf;

use muster_client::api::{Change, DeployOptions, FunctionSpec};
use muster_client::{Client, Error};
use serde::Serialize;
use serde_json::{Value, json};

use super::Present;
use super::builds::Builds;
use super::directory::{Content, Directory, Resource};
use crate::deployment::source::keep_package;
use crate::deployment::{Deployment, Origin};
use crate::failure::Failure;
use crate::ticket::Ticket;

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
    /// About when a plan or its prices begin, or how a function will differ from its file.
    pub(super) note: Option<String>,
    /// Whether the function's release has failed. Deploying the same spec runs it again.
    pub(super) retries_release: bool,
    /// What its requests must allow.
    pub(super) harms: Vec<muster_client::api::Harm>,
    spec: Option<FunctionSpec>,
}

/// One step for each file.
pub(super) async fn of(
    directory: &Directory,
    builds: &mut Builds,
    present: &Present,
    ticket: &Ticket,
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
            Content::Function(_) | Content::Project(..) | Content::Connector(_) => {
                let deployment = builds.by_name.get_mut(name).expect("all are built");
                step.deploy(deployment, present, ticket).await?;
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

    async fn deploy(
        &mut self,
        deployment: &mut Deployment,
        present: &Present,
        ticket: &Ticket,
    ) -> Result<(), Failure> {
        deployment.before = present.function(self).cloned();
        let Origin::Spec(spec) = &mut deployment.origin else { unreachable!("a file has a spec") };
        if let Some(known) = &deployment.before {
            keep_package(&known.spec, spec);
            self.retries_release = known.health == "release_failed";
        }
        self.spec = Some(FunctionSpec::clone(spec));
        self.changes = deployment.changes(ticket).await?;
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

pub(super) fn put(name: &str, spec: &FunctionSpec) -> Change {
    Change::PutFunction {
        name: name.to_owned(),
        spec: Box::new(spec.clone()),
        options: DeployOptions::default(),
    }
}

/// For a change that is no part of a deployment.
pub(super) async fn send(client: &Client, change: &Change) -> Result<(), Error> {
    match change {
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
        _ => unreachable!("no other change of a step has an effect in the plan"),
    }
    Ok(())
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
