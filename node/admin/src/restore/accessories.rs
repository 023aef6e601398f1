//! The accessories of a restored app. The state derives them from the app's spec, so only their data and images are added here.

use muster_core::accounts::Action;
use muster_core::ids::FunctionName;
use muster_core::{ClusterState, Rejection};
use muster_problem::ApiError;

use super::plan::Plan;

impl Plan {
    /// `app`: the app's name in the backup.
    pub(super) fn add_accessories(
        &mut self,
        state: &ClusterState,
        saved: &ClusterState,
        app: &FunctionName,
    ) -> Result<(), ApiError> {
        let originals = self.restore.spec.accessories(app).map_err(Rejection::Invalid)?;
        let restored = self.restore.spec.accessories(&self.restore.name).map_err(Rejection::Invalid)?;
        for ((original, _), (name, spec)) in originals.iter().zip(restored) {
            self.report.restored.push(format!("accessory `{name}`"));
            if name != *original {
                self.refuse_readers(state, &name, original, |account| {
                    // Of the grants to invoke, only one for its exact name opens an accessory.
                    let may_connect = state.calling_accounts(&name).any(|holder| holder == account);
                    let gains = may_connect && !state.allows(account, Action::Invoke, original)
                        || state.allows(account, Action::Manage, &name)
                            && !state.allows(account, Action::Manage, original);
                    gains && !state.allows(account, Action::Manage, app)
                })?;
            }
            self.add_volumes(state, saved, original, &name, &spec.hosting.volumes)?;
            // The tag may stand for a release by now that cannot read the data.
            let versions = saved.functions.get(original.as_str()).map_or(&[][..], |it| it.versions());
            let same = versions.iter().rfind(|version| version.spec.source == spec.source);
            if let Some(image) = same.and_then(|version| version.image) {
                self.restore.accessory_images.insert(name, image);
            }
        }
        for (other, _) in saved.functions.iter() {
            let is_own =
                saved.functions.is_accessory(other) && saved.functions.app_of(other).as_ref() == Some(app);
            if is_own && originals.iter().all(|(original, _)| original != other) {
                self.report.omitted.push(format!("accessory `{other}`, which only another version has"));
            }
        }
        Ok(())
    }
}
