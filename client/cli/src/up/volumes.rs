//! Says what a deployment means for an app's files.

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec};

use super::keep::Kept;
use super::unsaved::Notice;
use super::{accessories, guarantees};
use crate::confirm::Confirmation;
use crate::failure::Failure;
use crate::output::note;

/// Warns of what the deployment of `spec` would lose, and asks on a terminal. `restarts`: even the same spec replaces the instances.
pub(crate) async fn before(
    client: &Client,
    deployed: Option<&Function>,
    spec: &FunctionSpec,
    kept: &Kept,
    restarts: bool,
    confirmation: &Confirmation,
) -> Result<Notice, Failure> {
    let Some(deployed) = deployed else { return Ok(Notice::default()) };
    let is_same = FunctionSpec { commit: spec.commit.clone(), ..deployed.spec.clone() } == *spec;
    if is_same && !restarts && kept.is_empty() {
        return Ok(Notice::default());
    }
    guarantees::note_weaker(&deployed.name, &deployed.spec, spec);
    let replaced = accessories::differing(&deployed.name, &deployed.spec, Some(spec));
    let notice = Notice::give_for_app(client, deployed, kept).await?;
    notice.and(Notice::give_for_accessories(client, &replaced).await).confirm(confirmation, "deploy")
}

pub(crate) fn after_failure(name: &str, spec: &FunctionSpec, kept: &Kept) {
    if !kept.is_empty() {
        note(&format!(
            "`muster volume list {name}` shows whether the kept files are stored. The previous version does not get them, so \
             until a new version starts, it may serve with the files of its package"
        ));
    }
    for volume in spec.volumes.iter().filter(|volume| !volume.shared && spec.release.is_some()) {
        note(&format!(
            "what `release` has written stays: `muster volume list {name}/{}` shows the snapshot from before it",
            volume.name
        ));
    }
}
