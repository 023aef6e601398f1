//! The services and hosts that an instance may connect to.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use muster_core::functions::EgressRule;
use muster_core::ids::FunctionName;
use muster_core::services::{DOMAIN, EVERY_PORT, Target};
use tokio::io::{AsyncRead, AsyncWrite};

#[derive(Clone, Debug, Default)]
pub struct Reach {
    /// The names of its services. `None`: it was deleted, or the function's owner may not use it any more.
    pub services: BTreeMap<String, Option<Target>>,
    /// The owner's other services, so that a connection to one of them is refused with an explanation.
    pub unlisted: Vec<String>,
    /// `None`: all other hosts.
    pub egress: Option<Vec<EgressRule>>,
    /// Without it, connections to functions are refused.
    pub connector: Option<Arc<dyn Connector>>,
}

/// Takes the connections of one instance to functions, which may run on any host.
pub trait Connector: Debug + Send + Sync {
    /// Returns when the connection has ended. An error of the kind `ConnectionRefused` or `PermissionDenied` appears in the
    /// instance's log. `port`: the one that the client has asked for, if the function is reached at every port.
    fn carry<'a>(
        &'a self,
        to: &'a FunctionName,
        port: Option<u16>,
        client: &'a mut dyn Stream,
    ) -> BoxFuture<'a, io::Result<()>>;
}

/// A connection that an instance has opened.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Reach {
    /// Whether it is that of a function without services and `egress`.
    pub fn is_usual(&self) -> bool {
        self.services.is_empty() && self.egress.is_none()
    }

    pub fn allowed(&self) -> impl Iterator<Item = (&String, &Target)> {
        self.services.iter().filter_map(|(name, target)| Some((name, target.as_ref()?)))
    }

    /// The host names of a service. Only a function has its bare name too: an admin's `db` must not hide the host `db`.
    pub fn host_names(&self, service: &str) -> Vec<String> {
        let mut names = vec![format!("{service}{DOMAIN}")];
        if let Some(Some(Target::Function { .. })) = self.services.get(service) {
            names.push(service.to_owned());
        }
        names
    }

    /// `MUSTER_SERVICE_DB` and the like. `address` says where an instance finds a service.
    pub fn variables(
        &self,
        address: impl Fn(&str, &Target) -> Option<String>,
    ) -> impl Iterator<Item = (String, String)> {
        let variable =
            |name: &str| format!("MUSTER_SERVICE_{}", name.to_ascii_uppercase().replace(['-', '.'], "_"));
        let at_one_port = self.allowed().filter(|(_, target)| target.port() != EVERY_PORT);
        at_one_port.filter_map(move |(name, target)| Some((variable(name), address(name, target)?)))
    }
}
