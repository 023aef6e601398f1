//! What nodes and the CLI agree on about files outside of volumes.

use crate::ClusterState;
use crate::functions::{Spec, Version as FunctionVersion};
use crate::ids::InstanceId;
use crate::volumes::{Volume, VolumeSpec};

/// Where the first files of a volume come from, instead of the package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptFiles {
    /// Anyone who deploys can name any instance. [`KeptFiles::may_be_taken`] checks it.
    pub instance: InstanceId,
    pub path: String,
}

/// The annotation whose value is the instance with whose files a new volume begins.
pub fn keep_annotation(volume: &str) -> String {
    format!("muster/keep.{volume}")
}

impl Spec {
    /// The paths of the volumes that begin with the files of an instance.
    pub fn paths_kept_from(&self, instance: InstanceId) -> Vec<String> {
        let named = instance.to_string();
        let volumes = self.hosting.volumes.iter();
        let kept =
            volumes.filter(|it| self.annotations.get(&keep_annotation(it.name.as_str())) == Some(&named));
        kept.map(VolumeSpec::clean_path).collect()
    }
}

impl KeptFiles {
    /// `None` once the volume has content. Until then the request of any version holds, so that a later deployment does not
    /// start on the package's files either.
    pub fn awaited_by(state: &ClusterState, volume: &Volume) -> Option<KeptFiles> {
        if volume.is_detached || volume.history.latest().is_some() {
            return None;
        }
        let key = keep_annotation(volume.name.as_str());
        let asked_by = |version: &FunctionVersion| {
            let instance = version.spec.annotations.get(&key)?.parse().ok()?;
            let wanted = version.spec.hosting.volumes.iter().find(|it| it.name == volume.name)?;
            Some(KeptFiles { instance, path: wanted.clean_path() })
        };
        let newest_first = state.functions.get(volume.app.as_str())?.versions().iter().rev();
        // Older versions meant a volume with the same name that was deleted.
        newest_first.take_while(|version| version.created_at >= volume.created_at).find_map(asked_by)
    }

    /// Whether the instance is one of the volume's own app and owner.
    pub fn may_be_taken(&self, state: &ClusterState, volume: &Volume) -> bool {
        state
            .instances
            .get(self.instance)
            .is_some_and(|it| it.function == volume.app && it.owner == volume.owner)
    }
}
