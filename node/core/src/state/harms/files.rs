//! The data outside of volumes that a change would drop.

use crate::consequences::{Consequence, Harm};
use crate::functions::{PinnedImage, Spec};
use crate::ids::FunctionName;
use crate::instances::Phase;
use crate::state::ClusterState;
use crate::volumes::{DATA_PATHS_MAX, Setup, is_database};

impl ClusterState {
    /// For an app with its workers and accessories.
    pub(super) fn files_dropped(&self, name: &FunctionName, after: &ClusterState) -> Vec<Harm> {
        let current = |state: &'_ ClusterState, name: &FunctionName| {
            state.functions.get(name.as_str()).map(|function| function.current().clone())
        };
        let new = current(after, name);
        if current(self, name).is_none_or(|old| Some(old.number) == new.as_ref().map(|new| new.number)) {
            return Vec::new();
        }
        // Workers change only when the new version is ready.
        let workers = new.as_ref().and_then(|new| new.spec.workers(name).ok()).unwrap_or_default();
        let accessories = new.as_ref().and_then(|new| new.spec.accessories(name).ok()).unwrap_or_default();
        let image = new.as_ref().and_then(|new| new.image);
        let mut harms = Vec::new();
        harms.extend(self.files_not_for(name, new.as_ref().map(|new| &*new.spec), image));
        for part in self.functions.parts_of(name) {
            let is_part = |(other, _): &&(FunctionName, Spec)| *other == part;
            harms.extend(match (workers.iter().find(is_part), accessories.iter().find(is_part)) {
                (Some((_, worker)), _) => self.files_not_for(&part, Some(worker), image),
                (_, Some(_)) => {
                    let next = current(after, &part);
                    next.and_then(|next| self.files_not_for(&part, Some(&next.spec), next.image))
                }
                _ => self.files_not_for(&part, None, None),
            });
        }
        harms
    }

    /// `next`: `None` if the function is deleted.
    fn files_not_for(
        &self,
        name: &FunctionName,
        next: Option<&Spec>,
        image: Option<PinnedImage>,
    ) -> Option<Harm> {
        let data = self.data_outside(name);
        let serving = self.functions.get(name.as_str())?.in_service()?;
        let is_kept = |next: &Spec| Setup::of(serving).suits(next, image);
        if data.is_empty() || next.is_some_and(|next| !next.minds_files() || is_kept(next)) {
            return None;
        }
        let shown: Vec<_> = data.iter().copied().take(DATA_PATHS_MAX).collect();
        // Other names would need quotes in a shell.
        let is_plain = |path: &str| path.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it));
        let instances = self.instances.of_function(name.as_str());
        let writers = instances.filter(|(id, it)| it.phase == Phase::Ready && self.has_data(*id));
        let may_keep = next.is_some()
            && writers.count() <= 1
            && serving.spec.app.tenants.is_none()
            && self.functions.app_of(name).is_none();
        let can_be_volume =
            |path: &str| may_keep && is_plain(path) && (path.ends_with('/') || is_database(path));
        let options: String = shown
            .iter()
            .filter(|path| can_be_volume(path))
            .map(|path| format!(" --keep {}", path.trim_end_matches('/')))
            .collect();
        let remedy = if options.is_empty() {
            "files that must stay belong in a volume".to_owned()
        } else {
            format!("`muster up{options}` moves such files into volumes")
        };
        let has_volumes = !next.unwrap_or(&serving.spec).hosting.volumes.is_empty();
        let setting = if has_volumes { "disposable_files = true" } else { "volumes = []" };
        Some(Consequence::Erase.because(format!(
            "`{name}` would lose what it has written outside of volumes ({}): {remedy}, and `{setting}` says \
             that it does not need them",
            shown.join(", ")
        )))
    }
}
