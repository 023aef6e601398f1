//! The settings for certificates by ACME.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use muster_core::ClusterState;
use muster_core::functions::is_host_name;
use serde::Deserialize;

/// Automatic certificates through ACME, for example from Let's Encrypt. With this table, `http.listen` uses TLS, and
/// the leader orders a certificate for the host of each route and for `hosts`. All nodes need the same settings, except
/// for `listen`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcmeConfig {
    /// The `https://` URL of the certificate authority's directory. Setting it accepts the authority's terms of
    /// service.
    pub directory: String,
    /// Your contact address for the certificate authority.
    pub email: Option<String>,
    /// The IP address and port of a plain HTTP listener, which the authority must reach at port 80 of each host name.
    /// It serves HTTP-01 challenges and redirects other requests.
    pub listen: SocketAddr,
    /// The host names of the API and the dashboard, without wildcards. Those of routes need no entry. Required without
    /// `[http.tls]`.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// A PEM file with the certificate authorities to trust for `directory`. If absent, the system's.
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
