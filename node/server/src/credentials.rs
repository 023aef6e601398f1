//! This node's certificate, and how it is renewed.
//!
//! The cluster's certificate authority is derived from a secret that the founding nodes share, so each of them can
//! issue its own certificate. Once the cluster was created, the authority is in the replicated state, and every member
//! can do so.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use muster_consensus::Consensus;
use muster_core::authority::AuthoritySeed;
use muster_core::ids::NodeId;
use muster_core::with_causes;
use muster_tls::{Authority, Credentials, PeerTls, Validity};
use tokio::time::MissedTickBehavior;

use crate::config::Config;

/// How often the certificate's age is checked. A timer until its end would be wrong after a jump of the wall clock.
const CHECK_EVERY: Duration = Duration::from_secs(60);

/// This node's certificate, and what is needed to renew it.
#[derive(Debug)]
pub(crate) struct NodeCredentials {
    pub(crate) tls: PeerTls,
    /// The authority that is derived from the secret file, if there is one.
    authority: Option<Authority>,
    node: NodeId,
    lasts: Duration,
    dir: PathBuf,
}

impl NodeCredentials {
    /// Uses the certificate in the data directory if it is still valid. Issues a new one otherwise.
    ///
    /// # Errors
    /// If there is neither a certificate nor the secret.
    pub(crate) fn open(config: &Config) -> anyhow::Result<Self> {
        let (node, lasts, dir) = (config.node(), config.certificate_lasts(), config.credentials_dir());
        let authority = config.peer_secret()?.map(|secret| Authority::from_secret(&secret)).transpose();
        let authority = authority.context("cannot make the cluster's certificate authority")?;
        let saved = match Credentials::load(&dir) {
            Err(error) if authority.is_some() => {
                tracing::warn!(dir = %dir.display(), "replacing an unreadable certificate: {}", with_causes(&error));
                None
            }
            loaded => loaded.with_context(|| format!("cannot read the certificate in {}", dir.display()))?,
        };
        let credentials = match (saved, &authority) {
            (Some(saved), Some(authority))
                if saved.node() == node
                    && saved.authority() == authority.fingerprint()
                    && !saved.are_due(SystemTime::now(), lasts) =>
            {
                saved
            }
            (_, Some(authority)) => issue(authority, node, lasts, &dir)?,
            // If it has expired, it is renewed with the authority from the replicated state.
            (Some(saved), None) if saved.node() == node => saved,
            (Some(saved), None) => {
                bail!("the certificate in {} belongs to node {}", dir.display(), saved.node())
            }
            (None, None) => bail!(
                "this node has no certificate: there is none in {}, and `peer.secret_file` is not set, which a founding node \
                 needs",
                dir.display()
            ),
        };
        let tls = PeerTls::new(credentials).context("cannot set up TLS between nodes")?;
        Ok(NodeCredentials { tls, authority, node, lasts, dir })
    }

    /// The authority's seed for the replicated state, if this node has the secret.
    pub(crate) fn seed(&self) -> Option<AuthoritySeed> {
        self.authority.as_ref().map(|authority| AuthoritySeed(authority.seed()))
    }

    /// Renews the certificate before it expires. Never returns.
    pub(crate) async fn keep_renewed(self, consensus: Consensus) {
        let mut checks = tokio::time::interval(CHECK_EVERY.min(self.lasts / 20));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut credentials = self;
        loop {
            checks.tick().await;
            if !credentials.tls.credentials().are_due(SystemTime::now(), credentials.lasts) {
                continue;
            }
            let replicated = consensus.with_state(|state| state.authority);
            // This generates keys and syncs files, which blocks.
            let renewing = tokio::task::spawn_blocking(move || {
                let renewed = credentials.renew(replicated);
                (credentials, renewed)
            });
            let renewed;
            (credentials, renewed) = renewing.await.expect("renewing does not panic");
            match renewed {
                Ok(()) => tracing::info!(node = %credentials.node, "the node's certificate was renewed"),
                Err(error) => tracing::warn!("the node's certificate is not renewed: {error:#}"),
            }
        }
    }

    fn renew(&self, replicated: Option<AuthoritySeed>) -> anyhow::Result<()> {
        let replicated = replicated.map(|seed| Authority::from_seed(seed.0)).transpose()?;
        let authority = self.authority.as_ref().or(replicated.as_ref());
        let authority = authority.context("this node does not know the cluster's authority yet")?;
        Ok(self.tls.replace(issue(authority, self.node, self.lasts, &self.dir)?)?)
    }
}

fn issue(authority: &Authority, node: NodeId, lasts: Duration, dir: &Path) -> anyhow::Result<Credentials> {
    let validity = Validity { now: SystemTime::now(), lasts };
    let credentials = Credentials::issue(authority, node, validity).context("cannot issue a certificate")?;
    if let Err(error) = credentials.save(dir) {
        // It can be used until the next start, which issues another.
        tracing::warn!("the certificate cannot be saved: {}", with_causes(&error));
    }
    Ok(credentials)
}
