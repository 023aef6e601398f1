//! The settings for certificates by ACME.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use muster_core::ClusterState;
use muster_core::functions::is_host_name;
use serde::Deserialize;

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
    pub fn validate(&self, has_own_certificate: bool) -> anyhow::Result<()> {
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
    pub fn wanted<'a>(&'a self, state: &'a ClusterState) -> BTreeSet<&'a str> {
        state.functions.hosts().chain(self.hosts.iter().map(String::as_str)).collect()
    }
}
