//! Issues a node's certificate again if it is missing, damaged or expired. The node's store has the cluster's authority.

use std::time::SystemTime;

use anyhow::{Context, ensure};
use muster_consensus::{RecoveryError, SurvivingData};
use muster_core::ids::NodeId;
use muster_storage::Store;
use muster_tls::{Authority, Credentials, Validity};

use crate::config::Config;
use crate::rebuild::examine::{UnusableData, diagnose};

pub(crate) fn is_lost(config: &Config, node: NodeId) -> bool {
    let saved = Credentials::load(&config.credentials_dir()).ok().flatten();
    !saved.is_some_and(|saved| saved.node() == node && saved.expires_at() > SystemTime::now())
}

/// Closes the store, because its log can be opened only once.
pub(crate) async fn reissue(config: &Config, store: Store, node: NodeId) -> anyhow::Result<()> {
    let seed = match SurvivingData::open(store.clone(), node).await {
        Ok(data) => data.state().authority,
        Err(RecoveryError::Empty { .. }) => None,
        Err(error) => return Err(diagnose(error.into(), &store)),
    };
    tokio::task::spawn_blocking(move || store.close()).await.context("closing the store panicked")?;
    let Some(seed) = seed else {
        // A founding node has the peer secret.
        ensure!(
            config.join.is_none() || config.peer.secret_file.is_some(),
            UnusableData(format!("node {node} lost its certificate before it had copied the log"))
        );
        return Ok(());
    };
    let validity = Validity { now: SystemTime::now(), lasts: config.certificate_lasts() };
    let credentials = Credentials::issue(&Authority::from_seed(seed.0)?, node, validity)?;
    match credentials.save(&config.credentials_dir()) {
        Ok(()) => {
            tracing::warn!(%node, "the node's certificate was missing, damaged or expired, and was issued again")
        }
        Err(error) => {
            tracing::warn!("a new certificate cannot be saved: {}", muster_core::with_causes(&error))
        }
    }
    Ok(())
}
