//! The `workers` of a function file. Each is a function of its own, and has a step only before cluster version 16.

use super::Present;
use super::steps::{Kind, Step};
use crate::context::Context;
use crate::deploy;
use crate::failure::{ErrorContext, Failure};
use crate::purpose::{Fields, Workers};
use crate::up::workers::{app_of, belongs_to, declared, name_of, spec_of};

pub(super) fn of(
    app: &Step,
    commands: &Workers,
    fields: Fields,
    present: &Present,
) -> Result<Vec<Step>, Failure> {
    let spec = app.spec().expect("only functions have workers");
    let steps = commands.iter().map(|(key, command)| {
        let mut step = Step::new(Kind::Function, &name_of(&app.name, key), Vec::new());
        if present.function(&step).is_some_and(|found| !belongs_to(&found.spec, &app.name)) {
            return Err(Failure::failed(format!(
                "nothing was changed: {step} exists, and is not a worker of {app}: rename `workers.{key}`, or delete that function"
            )));
        }
        step.file = app.file.clone();
        step.worker_of = Some(app.name.clone());
        step.put_function(fields.fit(spec_of(&app.name, spec, command)), &mut [], present)?;
        Ok(step)
    });
    steps.collect()
}

/// Fails if another step has the name of a worker.
pub(super) fn append(steps: &mut Vec<Step>, workers: Vec<Step>) -> Result<(), Failure> {
    for worker in workers {
        if let Some(other) =
            steps.iter().find(|step| step.kind.namespace() == Kind::Function && step.name == worker.name)
        {
            let [one, other] = [&worker, other].map(|step| step.file.clone().unwrap_or_default());
            return Err(Failure::Usage(format!(
                "`workers` in {} and {} both describe `{}`\nnothing was changed",
                one.display(),
                other.display(),
                worker.name
            )));
        }
        steps.push(worker);
    }
    Ok(())
}

/// Whether the cluster keeps or deletes a function, because it is a worker of an app before or after the run.
pub(super) fn is_declared(name: &str, steps: &[Step], present: &Present) -> bool {
    let wanted = steps.iter().filter_map(|step| Some((&step.name, step.spec()?)));
    let mut apps = wanted.chain(present.functions.iter().map(|app| (&app.name, &app.spec)));
    apps.any(|(app, spec)| declared(app, spec).any(|worker| worker == name))
}

/// Reports the workers that an app's file has dropped, unless they are pruned. They keep running their old code.
pub(super) fn note_dropped(steps: &mut [Step], present: &Present) {
    for (name, app) in present.functions.iter().filter_map(|found| Some((&found.name, app_of(&found.spec)?)))
    {
        let find =
            |name: &str| steps.iter().position(|step| step.kind == Kind::Function && step.name == name);
        if let None = find(name)
            && let Some(at) = find(app.as_str())
            && !is_declared(name, steps, present)
        {
            steps[at].unmanaged.push(format!(
                "function {app}: its worker {name} is in no file, and stays until you delete it"
            ));
        }
    }
}

/// A new function belongs to the caller, and would get the caller's secrets of the same names.
pub(super) fn check_owners(steps: &[Step], present: &Present) -> Result<(), Failure> {
    for step in steps.iter().filter(|step| step.worker_of.is_some() && present.function(step).is_none()) {
        let app = present.functions.iter().find(|app| step.worker_of.as_ref() == Some(&app.name));
        let has_secrets =
            step.spec().is_some_and(|spec| !spec.secrets.is_empty() || !spec.secret_env.is_empty());
        if let Some(app) = app.filter(|app| has_secrets && app.owner != present.caller) {
            return Err(Failure::failed(format!(
                "nothing was changed: the new worker `{}` needs the secrets of `{}`, so that account must deploy it first",
                step.name, app.owner
            )));
        }
    }
    Ok(())
}

/// A worker's new code may need what the release of its app migrates.
pub(super) async fn await_release(context: &Context, step: &Step, steps: &[Step]) -> Result<(), Failure> {
    let Some(app) = &step.worker_of else { return Ok(()) };
    if steps.iter().filter(|step| step.name == *app).filter_map(Step::spec).any(|spec| spec.release.is_some())
    {
        let function = context.client.function(app).await.doing(format_args!("look at function `{app}`"))?;
        deploy::wait(context, &function).await?;
    }
    Ok(())
}
