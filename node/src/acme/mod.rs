//! Certificates by ACME (RFC 8555) for the host names of routes, the dashboard and the API.
//!
//! The leader orders them ([`orders`]). Challenges and certificates are in the replicated state. So every node answers the
//! authority ([`plain_http`]) and serves the certificates ([`install_certificates`]).

mod orders;
mod plain_http;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use muster_consensus::Consensus;
use muster_core::ClusterState;
use muster_core::certificates::Certificate;
use muster_core::functions::is_host_name;
use muster_tls::{HostCertificate, PublicTls};
use serde::Deserialize;

pub(crate) use self::orders::Orders;
pub(crate) use self::plain_http::serve_plain_http;
use crate::secrets::{Purpose, Secrets};

/// How often a node looks for new certificates, and the leader for host names that need one.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The table `[acme]`. All nodes need the same one, except for `listen`. With it, the public listener speaks TLS.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcmeConfig {
    /// The URL of the authority's directory. By naming it, the operator accepts the authority's terms of service.
    pub directory: String,
    /// An address at which the authority can reach the operator.
    pub email: Option<String>,
    /// A listener for plain HTTP, which the authority must reach at port 80 of each host name.
    pub listen: SocketAddr,
    /// The host names of the API and the dashboard. Those of routes need no entry.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// The authorities that sign the certificate of `directory`, in PEM. Those of the system if absent.
    pub ca_file: Option<PathBuf>,
}

impl AcmeConfig {
    pub(crate) fn validate(&self, has_own_certificate: bool) -> anyhow::Result<()> {
        ensure!(self.directory.starts_with("https://"), "`acme.directory` must begin with `https://`");
        for host in &self.hosts {
            ensure!(
                is_host_name(host),
                "`acme.hosts`: `{host}` must be a host name in lower case, without a port or `*`"
            );
        }
        ensure!(
            has_own_certificate || !self.hosts.is_empty(),
            "the API would have no certificate: put its host name into `acme.hosts`, or set `http.tls`"
        );
        Ok(())
    }

    /// The host names that need a certificate.
    pub(crate) fn wanted<'a>(&'a self, state: &'a ClusterState) -> BTreeSet<&'a str> {
        state.functions.hosts().chain(self.hosts.iter().map(String::as_str)).collect()
    }
}

/// Gives the public listener the certificates of the replicated state. Never returns.
pub(crate) async fn install_certificates(consensus: Consensus, secrets: Secrets, tls: PublicTls) {
    let mut shown = None;
    loop {
        let hosts = consensus.with_state(|state| state.certificates.hosts.clone());
        if shown.as_ref() != Some(&hosts) {
            let (mut loaded, mut is_complete) = (BTreeMap::new(), true);
            for (host, known) in &hosts {
                let Some(certificate) = &known.certificate else { continue };
                match load(&secrets, host, certificate).await {
                    Ok(certificate) => drop(loaded.insert(host.clone(), certificate)),
                    Err(error) => {
                        tracing::debug!(host, "a certificate cannot be used yet: {error:#}");
                        is_complete = false;
                    }
                }
            }
            tls.set_hosts(loaded);
            shown = is_complete.then_some(hosts);
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

async fn load(secrets: &Secrets, host: &str, certificate: &Certificate) -> anyhow::Result<HostCertificate> {
    let key = secrets.decrypt(Purpose::Certificate(host), &certificate.key).await?;
    Ok(HostCertificate::parse(&certificate.chain, &key)?)
}
