//! An entry of `NO_PROXY`: hosts that are reached directly.

use std::net::IpAddr;

use ipnet::IpNet;
use url::Host;

/// The host of a URL. Names are never resolved, so a name matches no network.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// In lower case, without a final dot.
    Name(&'a str),
    Address(IpAddr),
}

#[derive(Clone, Debug)]
pub(crate) struct Exception {
    hosts: Hosts,
    /// `None` for all ports.
    port: Option<u16>,
}

#[derive(Clone, Debug)]
enum Hosts {
    All,
    /// A name and all names below it.
    Domain(String),
    Network(IpNet),
}

impl<'a> Target<'a> {
    pub(crate) fn new(host: &Host<&'a str>) -> Self {
        match *host {
            Host::Domain(name) => Target::Name(name.trim_end_matches('.')),
            Host::Ipv4(address) => Target::Address(address.into()),
            Host::Ipv6(address) => Target::Address(address.to_canonical()),
        }
    }

    /// A proxy would take such a host for itself.
    pub(crate) fn is_this_host(self) -> bool {
        match self {
            Target::Name(name) => is_within(name, "localhost"),
            Target::Address(address) => address.is_loopback() || address.is_unspecified(),
        }
    }
}

impl Exception {
    pub(crate) fn parse(entry: &str) -> Option<Exception> {
        // The colons of an IPv6 address are not those of a port.
        if let Some(hosts) = Hosts::parse(entry) {
            return Some(Exception { hosts, port: None });
        }
        let (hosts, port) = entry.rsplit_once(':')?;
        Some(Exception { hosts: Hosts::parse(hosts)?, port: Some(port.parse().ok()?) })
    }

    pub(crate) fn matches(&self, target: Target<'_>, port: u16) -> bool {
        let is_host = match (&self.hosts, target) {
            (Hosts::All, _) => true,
            (Hosts::Domain(domain), Target::Name(name)) => is_within(name, domain),
            (Hosts::Network(network), Target::Address(address)) => network.contains(&address),
            _ => false,
        };
        is_host && self.port.is_none_or(|only| only == port)
    }
}

impl Hosts {
    fn parse(text: &str) -> Option<Hosts> {
        if text == "*" {
            return Some(Hosts::All);
        }
        if let Ok(network) = text.parse() {
            return Some(Hosts::Network(network));
        }
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Some(Hosts::Network(address.to_canonical().into()));
        }
        // As in URLs, an international name becomes its ASCII form.
        match Host::parse(text.strip_prefix("*.").unwrap_or(text).trim_matches('.')) {
            Ok(Host::Domain(domain)) if !domain.contains(['*', ';', '"', '\'']) => {
                Some(Hosts::Domain(domain))
            }
            _ => None,
        }
    }
}

fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}
