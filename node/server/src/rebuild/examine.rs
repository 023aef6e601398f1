//! Compares the data directory with the member file, before the node takes part in a cluster or founds one.

use std::fmt;

use muster_core::ids::NodeId;
use muster_storage::{Identity, Store, StoreError};

use super::member_file::MemberFile;
use super::{reminder, set_aside};
use crate::config::Config;

/// The node must not use its data, and a rebuild would help.
#[derive(Debug)]
pub(crate) struct UnusableData(pub(crate) String);

impl fmt::Display for UnusableData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UnusableData {}

impl UnusableData {
    /// What an error of the node says about its data. `None` for a store that is locked, full, forbidden or too new.
    pub(crate) fn behind(error: &anyhow::Error) -> Option<UnusableData> {
        let is_corrupt =
            error.chain().any(|cause| matches!(cause.downcast_ref(), Some(StoreError::Corrupt { .. })));
        (is_corrupt || error.is::<UnusableData>()).then(|| UnusableData(format!("{error:#}")))
    }

    pub(crate) fn old_copy() -> Self {
        UnusableData("the data of this node is an old copy, from before it rebuilt itself".into())
    }

    fn lost(member: &MemberFile) -> Self {
        let MemberFile { node, cluster, .. } = member;
        UnusableData(format!("the data of node {node} of cluster {cluster} was lost or replaced"))
    }
}

/// Checks the directory before a store is created in it.
pub(crate) async fn directory(config: &Config) -> anyhow::Result<()> {
    if let Some(mark) = set_aside::begun(&config.data_dir) {
        return Err(UnusableData(mark.reason).into());
    }
    if !muster_storage::is_absent(&config.data_dir) {
        return Ok(());
    }
    let member = match MemberFile::load(config) {
        Some(member) => Some(member),
        None => reminder::before_founding(config).await?,
    };
    member.map_or(Ok(()), |member| Err(UnusableData::lost(&member).into()))
}

/// Checks the identity of the opened store.
pub(crate) fn store(config: &Config, stored: Identity) -> Result<(), UnusableData> {
    let Some(member) = MemberFile::load(config).filter(|member| Some(member.store) != stored.store) else {
        return Ok(());
    };
    let is_same_host = first_id(config, stored) == Some(member.first);
    match stored.cluster {
        // Only the copy of the file in the data directory could be written after the last rebuild.
        _ if is_same_host && stored.node > Some(member.node) => Ok(()),
        None => Err(UnusableData::lost(&member)),
        Some(cluster) if cluster == member.cluster && is_same_host => Err(UnusableData::old_copy()),
        // A restored store, or one that the operator has brought from another host. Its cluster judges it.
        Some(_) => Ok(()),
    }
}

/// The cause of a failed start. openraft keeps only the text of an error, so this checks the snapshot again. The log is
/// checked before openraft reads it.
pub(crate) fn diagnose(error: anyhow::Error, store: &Store) -> anyhow::Error {
    store.snapshots().load().map_or_else(Into::into, |_intact| error)
}

/// The first id of a store's host. `node_id` still names it after a rebuild.
pub(crate) fn first_id(config: &Config, stored: Identity) -> Option<NodeId> {
    MemberFile::of_store(config, stored.store?).map(|member| member.first).or(stored.node)
}

/// Records that a cluster has reminded this running node, so that no restart takes up its present store again.
pub(crate) fn accept_reminder(config: &Config, member: MemberFile) -> anyhow::Result<UnusableData> {
    let lost = UnusableData::lost(&member);
    member.save(config)?;
    set_aside::begin(&config.data_dir, &lost.0)?;
    Ok(lost)
}
