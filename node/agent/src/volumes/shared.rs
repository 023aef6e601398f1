//! Volumes on a file system that the operator has mounted on several hosts.
//!
//! The first host makes the one copy. Every other host must find it there, so a mount point with nothing mounted never yields
//! an empty volume. A host also writes a *witness* file that another host must see. That exposes a mere clone of the files.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::{CopyId, NodeId, VolumeId};
use muster_core::nodes::Node;
use muster_core::volumes::SHARED_LABEL;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router};
use muster_volume::{CopyDir, LocalCopy};
use serde::{Deserialize, Serialize};

use super::opening::VolumeRequest;
use super::{HostVolumes, VolumeError, blocking};

/// Asks whether a node sees a witness.
const SEES: Endpoint<Witness, bool> =
    Endpoint::new("/peer/volumes/1/sees", 1024, Codec::json(), Codec::json());
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Names an empty file beside the files of a volume. Two hosts that both see it have the same file system.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Witness {
    volume: VolumeId,
    copy: CopyId,
    number: u64,
}

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&SEES, host, async |host, _, witness| {
        let path =
            host.path_of(witness).ok_or_else(|| Refusal::not_found("this node has no shared volumes"))?;
        blocking(move || Ok(std::fs::File::open(path).is_ok())).await.map_err(Refusal::unavailable)
    });
}

impl HostVolumes {
    pub(super) async fn open_shared(
        self: &Arc<Self>,
        need: &VolumeRequest<'_>,
    ) -> Result<Arc<LocalCopy>, VolumeError> {
        let id = need.id;
        let node = self.node;
        let unshared =
            |why: String| VolumeError::NotShared(format!("`volumes.shared_dir` of node {node} {why}"));
        let directory = self.shared_dir.as_ref().ok_or_else(|| unshared("is not set".into()))?;
        let volume = self.volume(id)?;
        let Some(home) = volume.home else { return Ok(self.make_copy(need, directory).await?.0) };
        let dir = CopyDir::new(directory, id, home.copy);
        let found = blocking(move || dir.read_marker()?.map(|_| dir.open()).transpose()).await?;
        let copy =
            found.ok_or_else(|| unshared(format!("lacks volume {id}: is the file system mounted?")))?;
        // The other working nodes on which the volume was created, or is in use.
        let others = self.consensus.with_state(|state| {
            let users = volume.users.iter().filter_map(|id| state.instances.get(*id));
            let hosts = users.filter(|user| user.ready_at.is_some()).map(|user| user.node);
            let shares = |other: &Node| other.is_working() && other.profile.labels.contains_key(SHARED_LABEL);
            let may_ask = |id: &NodeId| *id != node && state.nodes.get(*id).is_some_and(shares);
            hosts.chain([home.node]).filter(may_ask).collect::<BTreeSet<_>>()
        });
        let witness = Witness { volume: id, copy: home.copy, number: muster_util::random::id() };
        match self.unseen_by(witness, others).await? {
            Some(other) => Err(unshared(format!(
                "is not the file system of node {other}, which does not see what this one writes"
            ))),
            None => Ok(Arc::new(copy)),
        }
    }

    /// Writes the witness, and asks `others` until one responds. Returns that node if it does not see the witness.
    async fn unseen_by(
        &self,
        witness: Witness,
        others: BTreeSet<NodeId>,
    ) -> Result<Option<NodeId>, VolumeError> {
        let Some(path) = self.path_of(witness) else { return Ok(None) };
        if others.is_empty() {
            return Ok(None);
        }
        let written = path.clone();
        blocking(move || std::fs::File::create_new(written)?.sync_all()).await?;
        let mut unseen_by = None;
        for other in others {
            let Some(peer) = self.peer(other) else { continue };
            if let Ok(sees) = SEES.call(&peer, &witness, ANSWER_LIMIT).await {
                unseen_by = (!sees).then_some(other);
                break;
            }
        }
        blocking(move || std::fs::remove_file(path)).await?;
        Ok(unseen_by)
    }

    fn path_of(&self, Witness { volume, copy, number }: Witness) -> Option<PathBuf> {
        let dir = CopyDir::new(self.shared_dir.as_ref()?, volume, copy);
        Some(dir.path.join(format!("witness-{number:016x}")))
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<muster_net::peers::Peer> {
        let address = self.consensus.with_state(|state| Some(state.nodes.get(node)?.profile.peer.clone()))?;
        Some(self.peers.peer(node, &address))
    }
}
