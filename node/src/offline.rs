//! Commands on the data of a stopped node: restore a backup, recover from the loss of a majority, verify a backup.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use muster_archive::Part;
use muster_consensus::{DecodedBackup, Founder, Member, SurvivingData, read_archive};
use muster_core::ClusterState;
use muster_core::ids::{ClusterId, NodeId, StoreId};
use muster_engine::disk::{Disk, Reserve};
use muster_storage::{Options, Store};

use crate::config::Config;
use crate::config::addresses::check_address;
use crate::packages::{self, Files, PartialFile};
use crate::random;

/// A node that is not running.
#[derive(Clone, Debug)]
pub(crate) struct StoppedNode {
    /// None if the node joined with a token. Then its store knows the id.
    pub(crate) node: Option<NodeId>,
    pub(crate) data_dir: PathBuf,
    pub(crate) member: Member,
}

impl StoppedNode {
    /// The node that a configuration describes.
    pub(crate) fn of(config: &Config) -> StoppedNode {
        let member = Member { http: config.http_address(), peer: config.peer_address() };
        StoppedNode { node: config.node_id.map(NodeId), data_dir: config.data_dir.clone(), member }
    }

    fn founder(&self, node: NodeId) -> anyhow::Result<Founder> {
        check_address("http", &self.member.http)?;
        check_address("peer", &self.member.peer)?;
        Ok(Founder { node, member: self.member.clone(), cluster: ClusterId(random::id()), paused: false })
    }
}

/// Checks that a backup is complete and that this release can read it. Returns a description for people.
///
/// # Errors
/// If the backup is invalid.
pub(crate) fn verify(archive: &Path) -> anyhow::Result<String> {
    Ok(describe(&read(archive)?))
}

/// Creates a cluster of one node from a backup. The data directory must be empty or not exist.
///
/// # Errors
/// If the backup or the directory is invalid. An interrupted restore leaves the directory marked as
/// incomplete, and no node starts on it.
pub(crate) async fn restore(archive: &Path, stopped: &StoppedNode) -> anyhow::Result<String> {
    let node = stopped
        .node
        .context("`node_id` must be set, because a restored node is the first of a new cluster")?;
    let archived = read(archive)?;
    let description = describe(&archived);
    let missing = missing_packages(&archived);
    let has_packages = !archived.packages.is_empty();
    let (dir, founder) = (&stopped.data_dir, stopped.founder(node)?);
    let store = Store::begin_restore(dir, Options::default())
        .with_context(|| format!("cannot restore into {}", dir.display()))?;
    store.claim_node(node, StoreId(random::id())).context("cannot write to the directory")?;
    let cluster = founder.cluster;
    muster_consensus::restore(store.clone(), archived, founder).await.context("cannot restore")?;
    finish(store).await?;
    if has_packages {
        let (archive, packages_dir) = (archive.to_owned(), dir.join(packages::FOLDER));
        let unpacked = tokio::task::spawn_blocking(move || restore_packages(&archive, packages_dir)).await;
        unpacked.context("restoring the packages panicked")?.context("cannot restore the packages")?;
    }
    Store::finish_restore(dir).context("cannot finish the restore")?;
    let dir = dir.display();
    Ok(format!(
        "{description}\nrestored into {dir} as cluster {cluster}, whose only node is {node}. Start the node now{missing}"
    ))
}

/// Writes the packages of a backup to the folder in which a node keeps them.
fn restore_packages(archive: &Path, dir: PathBuf) -> anyhow::Result<()> {
    let files = Files::open(dir.clone(), &Disk::new(dir, Reserve::default()))?;
    let mut partial: Option<PartialFile> = None;
    let mut failed = None;
    let finish = |partial: Option<PartialFile>| partial.map_or(Ok(()), |partial| partial.finish().map(drop));
    let mut restore = |part: Part<'_>| -> anyhow::Result<()> {
        match part {
            Part::State(_) => {}
            Part::Package(package) => {
                finish(partial.take())?;
                partial = Some(files.begin(package.digest.parse()?)?);
            }
            Part::PackageData(bytes) => partial.as_mut().context("it has no package")?.write(bytes)?,
        }
        Ok(())
    };
    muster_archive::read(BufReader::new(File::open(archive)?), |part| {
        if failed.is_none() {
            failed = restore(part).err();
        }
    })?;
    if let Some(error) = failed {
        return Err(error);
    }
    Ok(finish(partial)?)
}

/// The packages that functions need and the backup does not contain, and how to upload them; empty if there are none.
fn missing_packages(archived: &DecodedBackup) -> String {
    let state = archived.state();
    let contained: BTreeSet<&str> = archived.packages.iter().map(|package| package.digest.as_str()).collect();
    let mut missing = String::new();
    for (name, function) in state.functions.iter() {
        let Some(package) = function.current().spec.source.package else { continue };
        if !contained.contains(package.to_string().as_str()) {
            let bytes = state.packages.get(package).map_or(0, |known| known.sizes.bytes);
            let _never_fails = write!(missing, "\n  function {name}: {package}, {bytes} bytes");
        }
    }
    match missing.is_empty() {
        true => missing,
        false => format!(
            "\nThe backup does not contain the packages of these functions, so they will not start:{missing}\nFor each of them, \
             `muster deploy` with the same --image-archive or --package uploads the file again"
        ),
    }
}

/// Creates a cluster of one node from the data of a node whose cluster has lost its majority. Without
/// `accept_data_loss` it changes nothing, and the error describes what would be lost.
///
/// # Errors
/// If the node was not recovered.
pub(crate) async fn recover(stopped: &StoppedNode, accept_data_loss: bool) -> anyhow::Result<String> {
    let dir = &stopped.data_dir;
    ensure!(dir.join("format").exists(), "{} is not the data directory of a node", dir.display());
    let store = Store::open(dir, Options::default())
        .with_context(|| format!("cannot open the store in {}", dir.display()))?;
    let node =
        store.identity().node.with_context(|| format!("{} does not belong to a node yet", dir.display()))?;
    ensure!(
        stopped.node.is_none_or(|wanted| wanted == node),
        "{} belongs to node {node}, not to the configured node",
        dir.display()
    );
    let data = SurvivingData::open(store.clone(), node).await.context("cannot recover")?;
    ensure!(
        !data.is_only_voter(node),
        "nothing is lost: node {node} is the only voter of its cluster. Start it"
    );
    let old = data.state().cluster.map_or_else(String::new, |id| id.to_string());
    let losses = describe_losses(&data, node);
    if !accept_data_loss {
        bail!(
            "{losses}\nNothing was changed. If you accept this loss, repeat the command with --accept-data-loss"
        );
    }
    let founder = stopped.founder(node)?;
    let cluster = founder.cluster;
    data.found_cluster(founder).await.context("cannot recover")?;
    finish(store).await?;
    Ok(format!(
        "{losses}\nnode {node} is now the only node of the new cluster {cluster}. Start it. If there are containers of the \
         old cluster, remove them: their names begin with muster-{old}-"
    ))
}

/// What the node has, and what will be missing.
fn describe_losses(data: &SurvivingData, node: NodeId) -> String {
    let (state, (last, term), committed) = (data.state(), data.last(), data.committed());
    let others: Vec<String> =
        data.members().keys().filter(|id| **id != node).map(ToString::to_string).collect();
    let cluster = state.cluster.map_or_else(String::new, |id| id.to_string());
    let uncommitted = match last - committed.min(last) {
        0 => String::new(),
        count => format!(
            "\nthis node does not know whether the last {count} of these entries were committed. They are kept, and may \
             contain changes that were never acknowledged"
        ),
    };
    format!(
        "node {node} of cluster {cluster} has everything up to log entry {last} of term {term}, cluster time {clock}: \
         {counts}{uncommitted}\nchanges that were acknowledged after entry {last} and are only on the other nodes ({others}) \
         are lost, and so is the usage that those nodes had not shipped. Never start those nodes again with their data",
        clock = crate::http::time(state.clock),
        counts = counts(&state),
        others = others.join(", "),
    )
}

fn read(archive: &Path) -> anyhow::Result<DecodedBackup> {
    let file = File::open(archive).with_context(|| format!("cannot open {}", archive.display()))?;
    read_archive(BufReader::new(file)).with_context(|| format!("{} is not a valid backup", archive.display()))
}

fn describe(archived: &DecodedBackup) -> String {
    let about = &archived.metadata;
    let (packages, bytes) =
        (archived.packages.len(), archived.packages.iter().map(|package| package.bytes).sum::<u64>());
    format!(
        "backup of cluster {} up to log entry {} of term {}, taken {} by node {} of version {}: {}, {packages} of {} \
         packages with {bytes} bytes",
        about.cluster,
        about.index,
        about.term,
        about.taken_at,
        about.node,
        about.version,
        counts(archived.state()),
        about.counts.packages,
    )
}

fn counts(state: &ClusterState) -> String {
    format!(
        "{} functions, {} accounts, {} nodes, {} live instances, {} ledger rows",
        state.functions.iter().count(),
        state.accounts.iter().count(),
        state.nodes.iter().count(),
        state.instances.live().count(),
        state.ledger.usage().len() + state.ledger.instance_time().len(),
    )
}

async fn finish(store: Store) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || store.close()).await.context("closing the store panicked")
}
