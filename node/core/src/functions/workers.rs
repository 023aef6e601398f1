//! The workers of an app. Each is a function of its own, which the state derives from the app's version in service. Workers and
//! [accessories](super::accessories) are the app's *parts*.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::accessories::REACHES_ACCESSORIES;
use super::{
    App, Background, ChildKind, Container, Deployment, Function, Functions, Hosting, InvalidSpec, Program,
    Protocol, PutOutcome, ScalingPolicy, Source, Spec, Stack, Version, check, within,
};
use crate::accounts::Limits;
use crate::calls::Schedule;
use crate::ids::{AccountName, ChangeId, FunctionName};
use crate::rejection::Rejection;
use crate::units::{Millis, Timestamp};

/// The cluster version from which a version has its workers.
pub const APPS_SINCE: crate::version::Version = crate::version::Version(16);
/// Workers of one app. Each deployment changes all of them in one step.
const WORKERS_MAX: u64 = 32;
/// Annotations that the CLI keeps for itself. They describe the app alone.
const OWN_ANNOTATIONS: &str = "muster/";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSpec {
    pub command: Vec<String>,
    /// Its instances. With 0, there is no such function.
    pub count: u32,
    /// `None`: as the app. So for `stop_grace`.
    pub memory_mb: Option<u32>,
    pub stop_grace: Option<Millis>,
}

impl Spec {
    /// The name and spec of each worker that has instances.
    ///
    /// # Errors
    /// If one of them is invalid.
    pub fn workers(&self, app: &FunctionName) -> Result<Vec<(FunctionName, Spec)>, InvalidSpec> {
        let wanted = self.app.workers.iter().filter(|(_, worker)| worker.count > 0);
        wanted.map(|(key, worker)| derive_part(app, "workers", key, self.of_worker(app, worker))).collect()
    }

    /// The app whose worker or accessory it claims to be. [`Functions::app_of`] decides whether that counts.
    pub(crate) fn followed_app(&self) -> Option<FunctionName> {
        let parent = self.parent()?;
        matches!(parent.kind, ChildKind::Worker | ChildKind::Accessory).then(|| parent.app.clone())
    }

    /// The app's code, environment and access, and nothing that concerns requests.
    fn of_worker(&self, app: &FunctionName, worker: &WorkerSpec) -> Spec {
        let words = worker.command.clone();
        let (program, container) = match &self.source.program {
            Program::Command(_) => (Program::Command(words), Container::default()),
            image => (image.clone(), Container { args: Some(words), ..(*self.container).clone() }),
        };
        let mut annotations = self.annotations.clone();
        annotations.retain(|key, _| !key.starts_with(OWN_ANNOTATIONS));
        if !self.app.accessories.is_empty() {
            annotations.insert(REACHES_ACCESSORIES.to_owned(), String::new());
        }
        let stack = self.app.stack.clone();
        let mut spec = Spec {
            protocol: Protocol::None,
            container: Box::new(container),
            env: self.env.clone(),
            memory_mb: worker.memory_mb.unwrap_or(self.memory_mb),
            cpu_millis: self.cpu_millis,
            startup_timeout: self.startup_timeout,
            scaling: ScalingPolicy { min: worker.count, max: worker.count, ..ScalingPolicy::default() },
            secrets: self.secrets.clone(),
            calls: self.calls.clone(),
            background: Box::new(Background {
                events_to: self.background.events_to.clone(),
                ..Background::default()
            }),
            hosting: Box::new(Hosting {
                body_max_bytes: None,
                skips_probe: false,
                ..(*self.hosting).clone()
            }),
            labels: self.labels.clone(),
            annotations,
            app: Box::new(App {
                secret_env: self.app.secret_env.clone(),
                commit: self.app.commit.clone(),
                stop_grace: worker.stop_grace.or(self.app.stop_grace),
                stack: stack.map(|stack| Stack { aliases: Vec::new(), after: [].into(), ..stack }),
                ..App::default()
            }),
            ..Spec::new(Source { program, package: self.source.package })
        };
        spec.mark_as_worker(app);
        spec
    }

    pub(super) fn validate_workers(&self) -> Result<(), InvalidSpec> {
        within("workers", self.app.workers.len() as u64, 0, WORKERS_MAX)?;
        check(self.app.workers.is_empty() || !self.is_generated(), "workers", "are only for an app")?;
        self.app.workers.iter().try_for_each(|(key, worker)| {
            let invalid = FunctionName::new(key).err().map(|why| why.to_string());
            check(invalid.is_none(), "workers", &invalid.unwrap_or_default())?;
            let has_program = worker.command.first().is_some_and(|word| !word.is_empty());
            check(has_program, &format!("workers.{key}"), "the command must begin with an executable")
        })
    }

    /// Whether something runs beside its instances, or they run beside an app. Tenants count too.
    fn has_parts(&self) -> bool {
        !self.app.workers.is_empty()
            || !self.app.accessories.is_empty()
            || self.is_accessory()
            || self.app.tenants.is_some()
            || self.background.schedules.iter().any(|it| it.command.is_some())
    }
}

impl Function {
    /// The version whose workers run: the newest one that has been ready, to which requests fall back. If there is none, the
    /// newest one whose release has passed.
    pub fn in_service(&self) -> Option<&Version> {
        self.worked().next().or_else(|| self.versions.iter().rfind(|version| version.release.has_passed()))
    }

    /// The schedules that run. Requests go to whichever version serves, so theirs take effect with the deployment. A command
    /// needs the code and the release of its own version.
    pub fn schedules(&self) -> impl Iterator<Item = &Schedule> {
        let current = &self.current().spec.background;
        let served = self.in_service().into_iter().flat_map(|version| &version.spec.background.schedules);
        let is_replaced = |name: &str| current.schedule(name).is_some_and(|new| new.command.is_none());
        let commands =
            served.filter(move |schedule| schedule.command.is_some() && !is_replaced(&schedule.name));
        current.schedules.iter().filter(|schedule| schedule.command.is_none()).chain(commands)
    }

    /// Whether parts, commands or an app wait to see that the current version starts, which may take long if no request comes.
    pub(super) fn awaits_proof(&self) -> bool {
        let current = self.current();
        !current.has_worked
            && !self.health.is_crash_loop()
            && (current.spec.has_parts() || self.in_service().is_some_and(|old| old.spec.has_parts()))
    }
}

impl Functions {
    /// The app that a function follows as its worker or accessory.
    pub fn app_of(&self, part: &FunctionName) -> Option<FunctionName> {
        let function = self.by_name.get(part).filter(|function| function.follows_app)?;
        let app = function.current().spec.followed_app()?;
        // A worker's spec may be edited, but two functions never follow each other.
        (is_below(part, &app) && self.by_name.get(&app)?.owner == function.owner).then_some(app)
    }

    /// The functions that follow an app.
    pub fn parts_of(&self, app: &FunctionName) -> Vec<FunctionName> {
        // No character of a name sorts before `-`.
        let later = self.by_name.range(app.clone()..).map(|(name, _)| name).skip(1);
        let below = later.take_while(|name| is_below(name, app));
        below.filter(|name| self.app_of(name).as_ref() == Some(app)).cloned().collect()
    }

    /// The app whose current version has a worker with this name.
    pub(crate) fn app_that_declares(&self, name: &FunctionName) -> Option<FunctionName> {
        let name = name.as_str();
        let declares = |at: &usize| {
            let worker =
                self.get(&name[..*at]).and_then(|app| app.current().spec.app.workers.get(&name[at + 1..]));
            worker.is_some_and(|worker| worker.count > 0)
        };
        name[..name.match_indices('-').map(|(at, _)| at).find(declares)?].parse().ok()
    }

    /// Gives a part the spec that follows from a version of its app, with that version's image and authors.
    pub(crate) fn put_part(
        &mut self,
        name: &FunctionName,
        spec: &Spec,
        (owner, of): (&AccountName, &Version),
        restart: bool,
        limits: &Limits,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        // One version of the app may make several of the worker, if someone changes that in between.
        let earlier = self.by_name.get(name).map_or(0, |worker| worker.current().number);
        let change = ChangeId(of.change.0.rotate_left(32) ^ earlier);
        let deployment = Deployment { change, image: of.image, restart, by_admin: false };
        let (_, outcome) = self.put(name, spec, owner, limits, deployment, now)?;
        let worker = Arc::make_mut(self.by_name.get_mut(name).expect("it was just put"));
        worker.follows_app = true;
        if let Some(new) = worker.versions.last_mut()
            && outcome != PutOutcome::Unchanged
        {
            new.by = of.by.clone();
            new.source_by = of.source_by.clone();
            new.author.clone_from(&of.author);
        }
        Ok(())
    }
}

/// The name of the part `key` of an app's `table`, and its spec if that is valid.
pub(super) fn derive_part(
    app: &FunctionName,
    table: &str,
    key: &str,
    spec: Spec,
) -> Result<(FunctionName, Spec), InvalidSpec> {
    let invalid = |problem: String| InvalidSpec { field: format!("{table}.{key}"), problem };
    let name = FunctionName::new(&format!("{app}-{key}")).map_err(|why| invalid(why.to_string()))?;
    spec.validate().map_err(|why| invalid(why.to_string()))?;
    Ok((name, spec))
}

fn is_below(worker: &FunctionName, app: &FunctionName) -> bool {
    worker.as_str().strip_prefix(app.as_str()).is_some_and(|rest| rest.starts_with('-'))
}
