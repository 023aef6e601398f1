//! The `workers` of a function file. Each is a function of its own, which the cluster deploys with its app.

use super::Present;
use super::steps::{Kind, Step};
use crate::deployment::workers::{app_of, declared};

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
