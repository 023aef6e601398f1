//! Gets a snapshot of every open volume into a backup, and names the volumes of which the backup lacks something.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_archive::{GapKind, VolumeGap};
use muster_core::ClusterState;
use muster_core::ids::{PackageDigest, VolumeId};
use muster_core::volumes::{Cause, Command, Volume};
use muster_util::time::time;
use tokio::time::{Instant, sleep, timeout_at};

use crate::App;

/// The time for the snapshots. It grows with the size of the volumes, and stays below the ten minutes that the CLI waits.
const WAIT_MIN: Duration = Duration::from_secs(45);
const WAIT_MAX: Duration = Duration::from_secs(480);
const SLOWEST_MB_PER_S: u64 = 10;
/// How long a volume whose snapshots fail gets for another attempt.
const WAIT_IF_FAILING: Duration = Duration::from_secs(15);
/// How long earlier snapshots are checked before the backup begins. A node that must fetch their pieces needs longer.
const CHECK_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Why a volume got no snapshot. Operators read this, so it names none of the volume's files.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Unsaved {
    #[error("this node has no quorum")]
    NoQuorum,
    #[error("its host is down, or lacks its files")]
    Stranded,
    #[error("its snapshots fail: see `muster volume list`")]
    Failing,
    #[error("its files were given up during the backup")]
    GivenUp,
    #[error("its snapshot was not stored within {0} s")]
    Late(u64),
}

/// Gives the volumes in `state` later snapshots. Returns the open ones that got none.
pub(super) async fn save_open(app: &App, state: &mut ClusterState) -> Vec<VolumeGap> {
    let before = state.volumes.clone();
    let open: Vec<VolumeId> = before.iter().filter(|(_, volume)| volume.is_open).map(|(id, _)| id).collect();
    if open.is_empty() {
        state.omit_logs();
        return Vec::new();
    }
    let size_mb: u64 = open.iter().filter_map(|id| before.get(*id)).map(|it| u64::from(it.size_mb)).sum();
    let limit = WAIT_MAX.min(WAIT_MIN + Duration::from_secs(size_mb / SLOWEST_MB_PER_S));
    let mut unsaved = request(app, &open).await;
    let began = Instant::now();
    for id in open {
        if !unsaved.contains_key(&id)
            && let Err(why) = wait(app, id, began, limit).await
        {
            unsaved.insert(id, why);
        }
    }
    // All snapshots come from one state, so that those of an app show the same moment.
    let later = app.consensus.cluster_state();
    let mut gaps = Vec::new();
    for (id, volume) in before.iter() {
        // Tenants come and go, and the last writes of a deleted one must not fail the backup.
        if volume.tenant.is_some() && later.volumes.get(id).is_none() {
            continue;
        }
        // A failover always raises a fence. It serves a request too, but with the old snapshot unless a whole log was recovered.
        let has_all_writes = |it: &Volume| {
            it.fenced_until == volume.fenced_until
                || volume.log.is_some() && it.last_restore == volume.last_restore
        };
        let adopted = match later.volumes.get(id).filter(|it| has_all_writes(it)) {
            Some(saved) => state.adopt_snapshots(id, saved).map_err(|_no_room| Unsaved::Failing),
            None => Err(Unsaved::GivenUp),
        };
        if !volume.is_open {
            // It may have been opened since. After a failover, its last writes are only in a replicated snapshot.
            if volume.history.latest().is_some_and(|latest| latest.cause != Cause::Replicated) {
                omit_replicated(state, id);
            }
            continue;
        }
        match unsaved.remove(&id).or(adopted.err()) {
            Some(why) => {
                let detail = format!("lacks the writes since {}, because {why}", time(volume.saved_at));
                gaps.push(gap(id, volume, GapKind::Unsaved, detail));
            }
            None => omit_replicated(state, id),
        }
    }
    state.omit_logs();
    gaps
}

/// Gives `state` what running instances have outside of volumes. Returns the volumes that lack it.
pub(super) async fn save_outside(app: &App, state: &mut ClusterState) -> Vec<VolumeGap> {
    let before = state.volumes.clone();
    if before.outside().next().is_none() {
        return Vec::new();
    }
    let present = app.volumes.store_present_outside(None).await;
    let failed: BTreeSet<_> = present.iter().filter(|it| !it.is_stored).map(|it| it.volume).collect();
    let has_quorum = app.consensus.linearize().await.is_ok();
    let later = app.consensus.cluster_state();
    let mut gaps = Vec::new();
    for (id, volume) in before.unsettled_outside().filter(|(_, it)| !before.is_gone(it)) {
        let adopted = later.volumes.get(id).map(|saved| state.adopt_snapshots(id, saved));
        if failed.contains(&id) || !has_quorum || matches!(adopted, Some(Err(_))) {
            let detail = "lacks what a running instance has written outside of volumes".to_owned();
            gaps.push(gap(id, volume, GapKind::Unsaved, detail));
        }
    }
    gaps
}

/// Removes a replicated snapshot that is newer than the backup needs. The next write replaces it, and other nodes may then delete
/// its pieces before this node has fetched them.
fn omit_replicated(state: &mut ClusterState, id: VolumeId) {
    let latest = state.volumes.get(id).and_then(|volume| volume.history.latest());
    if let Some(number) =
        latest.filter(|latest| latest.cause == Cause::Replicated).map(|latest| latest.number)
    {
        state.omit_snapshot(id, number).expect("removing a snapshot needs no room");
    }
}

/// Removes the earlier snapshots that have lost a piece from `state`. Nothing can repair them, so they would make every backup
/// incomplete for as long as they are kept.
pub(super) async fn omit_damaged(app: &App, state: &mut ClusterState) -> Vec<VolumeGap> {
    let deadline = Instant::now() + CHECK_LIMIT;
    let volumes = state.volumes.clone();
    let mut gaps = Vec::new();
    for (id, volume) in volumes.all().take_while(|_| Instant::now() < deadline) {
        let latest = volume.history.latest().map(|latest| latest.content.manifest);
        let mut omitted = Vec::new();
        for snapshot in volume.history.iter().filter(|it| Some(it.content.manifest) != latest) {
            let checked = timeout_at(deadline, app.volumes.is_damaged(snapshot.content)).await;
            if checked == Ok(true) && state.omit_snapshot(id, snapshot.number).is_ok() {
                omitted.push(snapshot.number.to_string());
            }
        }
        if !omitted.is_empty() {
            let detail = format!("has damaged earlier snapshots, which are left out: {}", omitted.join(", "));
            gaps.push(gap(id, volume, GapKind::Omitted, detail));
        }
    }
    gaps
}

/// The shared volumes, and those with snapshots among the `missing` packages.
pub(super) fn not_stored(state: &ClusterState, missing: &BTreeSet<PackageDigest>) -> Vec<VolumeGap> {
    let mut gaps = Vec::new();
    for (id, volume) in state.volumes.all() {
        let lost = volume.history.iter().filter(|snapshot| missing.contains(&snapshot.content.manifest));
        let numbers: Vec<String> = lost.map(|snapshot| snapshot.number.to_string()).collect();
        if !numbers.is_empty() {
            let detail = format!("lacks pieces of these snapshots: {}", numbers.join(", "));
            gaps.push(gap(id, volume, GapKind::Lost, detail));
        }
        if volume.is_shared {
            let detail = "is shared, so no backup has its files: use the tools of its file system";
            gaps.push(gap(id, volume, GapKind::Shared, detail.to_owned()));
        }
    }
    gaps
}

/// Asks for routine snapshots, which displace none that users have taken. Returns the volumes for which that has failed.
async fn request(app: &App, volumes: &[VolumeId]) -> BTreeMap<VolumeId, Unsaved> {
    let routine = |volume| muster_core::Command::Volumes(Command::Request { volume, is_routine: true });
    let commands: Vec<_> = volumes.iter().copied().map(routine).collect();
    // The first attempt may meet an election.
    for _attempt in 0..2 {
        let Ok(results) = app.consensus.propose_all(commands.clone()).await else { continue };
        let state = app.consensus.cluster_state();
        let why = |id| if state.stranding(id).is_some() { Unsaved::Stranded } else { Unsaved::Failing };
        let refused = volumes.iter().zip(results).filter(|(_, result)| result.is_err());
        return refused.map(|(id, _)| (*id, why(*id))).collect();
    }
    volumes.iter().map(|id| (*id, Unsaved::NoQuorum)).collect()
}

/// Waits until a volume's request for a snapshot is served.
async fn wait(app: &App, id: VolumeId, began: Instant, limit: Duration) -> Result<(), Unsaved> {
    loop {
        let state = app.consensus.cluster_state();
        let volume = state.volumes.get(id).ok_or(Unsaved::GivenUp)?;
        let waited = began.elapsed();
        if volume.wanted.is_none() {
            return Ok(());
        } else if state.stranding(id).is_some_and(|stranding| !stranding.is_brief) {
            return Err(Unsaved::Stranded);
        } else if volume.trouble.is_some() && waited >= WAIT_IF_FAILING {
            return Err(Unsaved::Failing);
        } else if waited >= limit || app.stopping.is_cancelled() {
            return Err(Unsaved::Late(waited.as_secs()));
        }
        sleep(POLL).await;
    }
}

fn gap(id: VolumeId, volume: &Volume, kind: GapKind, detail: String) -> VolumeGap {
    // Every account may read the detail in a problem, so the tenant is in the name.
    let tenant =
        volume.tenant.as_ref().map(|tenant| format!(" of the tenant `{tenant}`")).unwrap_or_default();
    VolumeGap::new(id.to_string(), format!("{}/{}{tenant}", volume.app, volume.name), kind, detail)
}
