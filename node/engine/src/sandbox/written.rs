//! Opens the files of a sandbox, through its processes. Nothing else leads to its writable layer and its `/tmp`.

use std::fs;
use std::path::PathBuf;

use muster_core::functions::Spec;
use muster_core::ids::InstanceId;
use muster_image::program_image::FOLDER as PACKAGE;

use super::Inner;
use super::folder::OCCUPANT;
use super::steps::blocking;
use crate::InstanceFiles;

impl Inner {
    pub(super) async fn files(&self, id: InstanceId, spec: &Spec) -> Option<InstanceFiles> {
        let instance = self.get(id)?;
        let mut processes = instance.search_processes().await?;
        // A program may have left the directory in which it began, but the paths of its volumes are relative to that.
        let working_dir = PathBuf::from(match (spec.source.command(), &instance.occupant.image) {
            (None, Some(key)) => {
                let of_image = self.store.get(key)?.settings.working_dir.clone();
                spec.container.working_dir.clone().or(of_image).unwrap_or_default()
            }
            (_, Some(_)) => PACKAGE.to_owned(),
            (_, None) => "/tmp".to_owned(),
        });
        let record = instance.folder.path.join(OCCUPANT);
        let open = move || {
            // A sandbox is prepared ahead, so its processes are older than its program.
            let record = record.metadata()?;
            let launched = record.created().or_else(|_| record.modified())?;
            // Muster's own processes are outside of the function's user namespace.
            let name = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            processes.pids.retain(|pid| name(pid).trim_end() != muster_sandbox::PROGRAM);
            InstanceFiles::of_container(&processes, &working_dir, Some(launched))
        };
        blocking(open).await.ok()
    }
}
