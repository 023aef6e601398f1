//! What a backup contains, for a download and for the node's daily backups.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;

use muster_archive::{Inventory, VolumeGap};
use muster_consensus::AppliedState;
use muster_core::ids::ClusterId;
use muster_core::{Command, nodes};
use muster_problem::ApiError;
use muster_storage::blobs::{Files, FolderGuard};
use muster_util::random;
use muster_util::time::time;
use tracing::Span;
use tracing::field::Empty;

use super::{files, usage, volumes};
use crate::App;
use crate::extract::Consistency;

/// The most gaps that a backup names, so that they fit into the frames that are left for them. Its inventory counts the others.
const GAPS_MAX: usize = 3_000;

/// The state at one moment, with snapshots of volumes that are no older. The files that it refers to are kept until this is dropped.
pub struct Backup {
    app: App,
    cluster: ClusterId,
    published: Arc<AppliedState>,
    with_packages: bool,
    unsettled_nodes: Vec<u64>,
    unsaved_volumes: Vec<VolumeGap>,
    omitted_snapshots: Vec<VolumeGap>,
    /// Until the state is final.
    all_held: Vec<FolderGuard>,
    held: files::Held,
}

impl Backup {
    /// A new `backup` span for the node's log. Reading the state in it records the log index, which is in the file's name.
    pub fn span() -> Span {
        let id = format!("{:016x}", random::id());
        tracing::info_span!("backup", %id, index = Empty)
    }

    /// A backup of all changes that the cluster has acknowledged so far, with the packages.
    ///
    /// # Errors
    /// If the cluster has no quorum.
    pub async fn of_cluster(app: &App) -> Result<Backup, ApiError> {
        let mut backup = Backup::read(app, Consistency::Linearizable, true).await?;
        backup.save_volumes().await;
        Ok(backup)
    }

    /// Reads the state. [`save_volumes`](Self::save_volumes) must follow, and may take minutes.
    pub(super) async fn read(
        app: &App,
        consistency: Consistency,
        with_packages: bool,
    ) -> Result<Backup, ApiError> {
        let mut unsettled_nodes = Vec::new();
        if consistency == Consistency::Linearizable {
            unsettled_nodes = usage::settle(app).await;
            if with_packages {
                app.volumes.note_present_outside().await;
            }
            set_clock(app).await?;
        }
        // The files are held before the state is read, so that none that it refers to is removed during the backup.
        let stores = [app.packages.files().ok(), app.calls.contents.files().ok()];
        let all_held = stores.into_iter().flatten().map(Files::hold_all).collect();
        let published = app.consensus.state();
        Span::current().record("index", published.applied_index());
        let Some(cluster) = published.state.cluster else {
            return Err(ApiError::NotFound("the cluster was not created yet".into()));
        };
        Ok(Backup {
            app: app.clone(),
            cluster,
            published,
            with_packages,
            unsettled_nodes,
            unsaved_volumes: Vec::new(),
            omitted_snapshots: Vec::new(),
            all_held,
            held: files::Held::default(),
        })
    }

    pub(super) async fn save_volumes(&mut self) {
        if self.with_packages {
            let state = Arc::make_mut(&mut Arc::make_mut(&mut self.published).state);
            self.unsaved_volumes = volumes::save_open(&self.app, state).await;
            self.unsaved_volumes.extend(volumes::save_outside(&self.app, state).await);
            self.omitted_snapshots = volumes::omit_damaged(&self.app, state).await;
            self.held.add_packages(&self.app.packages, state).await;
        }
        self.held.add_bodies(&self.app.calls.contents, &self.published.state);
        self.all_held.clear();
    }

    pub fn file_name(&self) -> String {
        format!("muster-{}-{}.backup", self.cluster, self.published.applied_index())
    }

    /// Writes the archive, and blocks the thread meanwhile. Returns how many files and snapshots it lacks.
    ///
    /// # Errors
    /// If `out` fails, or if something is missing and `is_lenient` is false.
    pub fn write(&self, out: impl Write, is_lenient: bool) -> io::Result<usize> {
        let Backup { app, published, .. } = self;
        let state = &published.state;
        let inventory = Inventory {
            // So readers that know no gaps of volumes also see that the backup is incomplete.
            packages: (state.packages.len() + self.unsaved_volumes.len()) as u64,
            bodies: state.calls.files().count() as u64,
            without_packages: !self.with_packages,
            unsettled_nodes: self.unsettled_nodes.clone(),
            package_bytes: Some(self.held.package_bytes),
        };
        let node = app.consensus.node().0;
        let version = env!("CARGO_PKG_VERSION");
        let mut writer =
            muster_consensus::begin_archive(published, time(state.clock), node, version, inventory, out)?;
        let mut lost = BTreeSet::new();
        let mut gaps = self.unsaved_volumes.clone();
        if self.with_packages {
            lost = files::add_packages(&mut writer, &app.packages, state)?;
        }
        gaps.extend_from_slice(&self.omitted_snapshots);
        gaps.extend(volumes::not_stored(state, &lost));
        gaps.sort_by_key(|gap| !gap.kind.is_failure());
        gaps.truncate(GAPS_MAX);
        let lost_bodies = files::add_bodies(&mut writer, &app.calls.contents, state)?;
        writer.add_volume_gaps(&gaps)?;
        for gap in gaps.iter().filter(|gap| gap.kind.is_failure()) {
            tracing::warn!(%gap, "a volume is incomplete in a backup");
        }
        let missing = self.unsaved_volumes.len() + lost.len() + lost_bodies;
        if missing > 0 && !is_lenient {
            return Err(io::Error::other(format!(
                "it lacks {missing} files or snapshots. `muster cluster backup` saves the rest"
            )));
        }
        writer.finish().map(|_bytes| missing)
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backup({})", self.file_name())
    }
}

/// Commits an entry that changes nothing but the state's clock, up to which a restore charges instance time. Everything
/// that was acknowledged before is then in the state of this node.
async fn set_clock(app: &App) -> Result<(), ApiError> {
    let node = app.consensus.node();
    let store = app.store.identity().store.expect("a node claims its directory before it listens");
    app.consensus.propose(Command::Nodes(nodes::Command::Claim { node, store })).await??;
    Ok(())
}
