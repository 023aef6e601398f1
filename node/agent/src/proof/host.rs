//! Tries each offer of this host, and tells the cluster which ones fail.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use muster_consensus::Consensus;
use muster_core::Command;
use muster_core::health::Offer;
use muster_core::ids::Incarnation;
use muster_core::nodes::{self, Condition, Node};
use muster_engine::{Engine, Finding, Mount, Proven};
use muster_util::disk::Disk;
use muster_volume::TrialVolume;
use muster_volume::image::{ImageError, Obstacle};
use tokio_util::sync::CancellationToken;

use super::{Trial, Verdict};
use crate::config::{Sleep, SleepStorage};
use crate::engines::Engines;
use crate::sleep_storage;
use crate::volumes::{TriedVolume, Volumes, why_no_logs};

const VOLUMES_REMEDY: &str =
    "Check the directory `volumes` in `data_dir`, the loop devices and the kernel's log";

/// What is tried.
#[derive(Debug)]
pub struct Host {
    pub incarnation: Incarnation,
    pub consensus: Consensus,
    pub engines: Engines,
    pub volumes: Volumes,
    pub sleep: Sleep,
    pub data_dir: PathBuf,
    /// Cancelled when the node begins to stop.
    pub stopping: CancellationToken,
}

/// Tries the image of a volume on the disk of `directory`, without a node. Blocks, and leaves nothing.
pub fn try_image(directory: &Path, disk: &Disk) -> Trial {
    match TrialVolume::image(directory, disk) {
        Ok(_removed) => of_volume(None),
        Err(ImageError::NotOffered(obstacle)) => of_volume(Some(obstacle)),
        Err(ImageError::Failed(error)) => of_volume_error(&error),
    }
}

impl Host {
    pub(super) async fn try_all(&self) -> Vec<Trial> {
        let mut trials = self.try_engines_and_volumes().await;
        trials.extend(self.volumes.try_shared().await.map(|written| match written {
            Ok(()) => {
                Trial::new(Offer::SharedVolumes, Verdict::Proven, "`volumes.shared_dir` can be written")
            }
            Err(error) => Trial::failed(
                Offer::SharedVolumes,
                format!("`volumes.shared_dir` cannot be written: {error}"),
                "Mount the shared file system there, and let the node's user and unit write to it",
            ),
        }));
        let profile = self.registration().map(|node| node.profile);
        trials.push(sleep_storage::prove(self.sleep, &self.data_dir, profile.as_ref()).await);
        trials
    }

    /// Registers the node again if its labels differ from these results. Returns whether they agree now.
    pub(super) async fn publish(&self, failing: &BTreeSet<Offer>) -> bool {
        let Some(registered) = self.registration() else { return failing.is_empty() };
        let mut profile = registered.profile.clone();
        profile.set_failing(failing);
        if self.sleep.storage == SleepStorage::Zram {
            sleep_storage::describe(self.sleep, &self.data_dir, &mut profile);
        }
        if profile == registered.profile {
            return true;
        }
        // A registration makes a node ready, so it must not come from one that drains or is down.
        if registered.condition != Condition::Ready || self.stopping.is_cancelled() {
            return false;
        }
        let node = self.consensus.node();
        let register = nodes::Command::Register { node, incarnation: self.incarnation, profile };
        matches!(self.consensus.propose(Command::Nodes(register)).await, Ok(Ok(_)))
    }

    /// `None` until this run of the node has registered.
    fn registration(&self) -> Option<Node> {
        let node = self.consensus.with_state(|state| state.nodes.get(self.consensus.node()).cloned())?;
        (node.incarnation == self.incarnation).then_some(node)
    }

    /// One start proves both an engine and that its instances get volumes.
    async fn try_engines_and_volumes(&self) -> Vec<Trial> {
        let tried = self.volumes.try_local().await;
        let mount = tried.as_ref().and_then(|tried| tried.as_ref().ok()).map(mount_of);
        let mut of_volumes = tried.as_ref().map(|tried| match tried {
            Ok(tried) => of_volume(tried.obstacle),
            Err(error) => of_volume_error(error),
        });
        let mut trials = Vec::new();
        for engine in self.engines.values() {
            let outcome = try_engine(engine.as_ref(), mount.as_ref()).await;
            trials.extend(outcome.of_engine);
            of_volumes = outcome.of_volumes.or(of_volumes);
            // An engine that starts nothing starts no guard either, and has a problem of its own.
            let has_volumes = of_volumes.as_ref().is_some_and(Trial::is_usable);
            if has_volumes && let Err(why) = self.volumes.try_guard(engine.as_ref()).await {
                of_volumes = Some(Trial::failed(Offer::Volumes, why.problem, why.remedy));
            }
        }
        if let Some(Ok(volume)) = tried {
            // The unmount waits for the disk.
            let _runtime_has_ended = tokio::task::spawn_blocking(move || drop(volume)).await;
        }
        trials.extend(of_volumes);
        trials
    }
}

struct EngineOutcome {
    of_engine: Vec<Trial>,
    /// Set if the engine has not mounted the volume.
    of_volumes: Option<Trial>,
}

async fn try_engine(engine: &dyn Engine, volume: Option<&Mount>) -> EngineOutcome {
    let error = match engine.prove(volume).await {
        Ok(proven) => return EngineOutcome { of_engine: of_proven(proven), of_volumes: None },
        Err(error) => error,
    };
    if volume.is_none() {
        return EngineOutcome {
            of_engine: vec![Trial::of_engine(Some(&error), error.reason())],
            of_volumes: None,
        };
    }
    // A start without the volume shows which of the two is at fault.
    match engine.prove(None).await {
        Ok(proven) => {
            let why = error.finding().map_or_else(|| error.reason(), |finding| finding.problem);
            let reason = format!("an instance of the {} engine cannot mount one: {why}", engine.kind());
            let remedy = "Put `data_dir` on ext4, XFS or Btrfs, and check the kernel's log";
            EngineOutcome {
                of_engine: of_proven(proven),
                of_volumes: Some(Trial::failed(Offer::Volumes, reason, remedy)),
            }
        }
        Err(error) => EngineOutcome {
            of_engine: vec![Trial::of_engine(Some(&error), error.reason())],
            of_volumes: Some(Trial::new(
                Offer::Volumes,
                Verdict::Postponed,
                "volumes are tried once an instance can start",
            )),
        },
    }
}

fn mount_of(tried: &TriedVolume) -> Mount {
    Mount {
        name: "trial".parse().expect("it is a valid name"),
        path: "/volume".to_owned(),
        source: tried.volume.source.clone(),
        is_device: tried.volume.is_device(),
        is_shared: false,
    }
}

fn of_proven(Proven { facts, limitations }: Proven) -> Vec<Trial> {
    let facts = facts.into_iter().map(|fact| Trial::new(Offer::Engine, Verdict::Proven, fact));
    let fallback = |Finding { problem, remedy }: Finding| {
        Trial::new(Offer::Engine, Verdict::Fallback { remedy: Some(remedy) }, problem)
    };
    facts.chain(limitations.into_iter().map(fallback)).collect()
}

fn of_volume(obstacle: Option<Obstacle>) -> Trial {
    let Some(obstacle) = obstacle else {
        if let Some(why) = why_no_logs() {
            let text =
                format!("each replicated write to a volume is a snapshot, which is slow, because {why}");
            let remedy = Some("Run `modprobe fuse`, and let the node open /dev/fuse".to_owned());
            return Trial::new(Offer::Volumes, Verdict::Fallback { remedy }, text);
        }
        return Trial::new(
            Offer::Volumes,
            Verdict::Proven,
            "a new volume is mounted and written, and has a size limit",
        );
    };
    let remedy = nix::unistd::geteuid().is_root().then(|| obstacle.remedy().to_owned());
    let text = format!(
        "new volumes are plain directories whose sizes are not enforced, because {}",
        obstacle.reason()
    );
    Trial::new(Offer::Volumes, Verdict::Fallback { remedy }, text)
}

fn of_volume_error(error: &io::Error) -> Trial {
    match error.kind() {
        ErrorKind::StorageFull => {
            Trial::new(Offer::Volumes, Verdict::Postponed, "volumes are tried once the disk has room")
        }
        _ => Trial::failed(Offer::Volumes, format!("a trial volume cannot be made: {error}"), VOLUMES_REMEDY),
    }
}
