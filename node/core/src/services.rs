//! Services: addresses that an admin has named, so that functions may reach them even on a node's own host, and functions
//! that serve TCP.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::functions::{InvalidSpec, check, within};
use crate::ids::{AccountName, FunctionName};
use crate::rejection::{Rejection, ResourceKind};
use crate::version::Version;

/// The cluster version from which a function may serve TCP.
pub const TCP_SINCE: Version = Version(19);
/// Services in one cluster.
pub const SERVICES_MAX: usize = 1_000;
/// Accounts of one service, so that it fits a log record.
const ACCOUNTS_MAX: u64 = 500;
/// The port of a function that is reached at whichever port its caller connects to.
pub const EVERY_PORT: u16 = 0;
/// Instances know a service by its name and this suffix.
pub const DOMAIN: &str = ".internal";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Put { name: String, service: Service },
    Delete { name: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub address: Endpoint,
    /// The accounts whose functions may use it, besides admins.
    pub accounts: BTreeSet<AccountName>,
}

impl Service {
    pub fn check(&self, name: &str) -> Result<(), InvalidSpec> {
        check_name("name", name)?;
        within("accounts", self.accounts.len() as u64, 0, ACCOUNTS_MAX)
    }
}

/// Where the name of a service leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A service that an admin has named.
    Address(Endpoint),
    /// A function that serves TCP.
    Function { name: FunctionName, port: u16 },
}

impl Target {
    pub fn port(&self) -> u16 {
        match self {
            Target::Address(Endpoint { port, .. }) | Target::Function { port, .. } => *port,
        }
    }
}

/// A TCP port, as the host of an instance sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl FromStr for Endpoint {
    /// The rule that the text violates.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const RULE: &str = "must be `HOST:PORT`, such as `127.0.0.1:5432` or `db.example.com:5432`";
        let (host, port) = text.rsplit_once(':').ok_or(RULE)?;
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().map_err(|_| RULE)?.to_string(),
            None if is_host_name(host) || host.parse::<Ipv4Addr>().is_ok() => host.to_owned(),
            None => return Err(RULE),
        };
        Ok(Endpoint { host, port: parse_port(port).ok_or(RULE)? })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

pub(crate) fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port > 0 && !text.starts_with('+'))
}

fn is_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        && !label.starts_with('-')
        && !label.ends_with('-')
}

/// A name that ends in a number is a mistyped address.
pub(crate) fn is_host_name(text: &str) -> bool {
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    text.len() <= 253 && text.split('.').all(is_label) && !text.rsplit('.').next().is_some_and(is_number)
}

/// `field` is named in the error.
pub(crate) fn check_name(field: &str, name: &str) -> Result<(), InvalidSpec> {
    let is_valid =
        is_label(name) && !name.contains(|letter: char| letter == '_' || letter.is_ascii_uppercase());
    check(
        is_valid,
        field,
        "the name of a service must be 1 to 63 of a-z, 0-9 and `-`, and not begin or end with `-`",
    )
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Services {
    #[serde(deserialize_with = "crate::maps::map")]
    by_name: OrdMap<String, Service>,
}

impl Services {
    pub fn get(&self, name: &str) -> Option<&Service> {
        self.by_name.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &Service)> {
        self.by_name.iter()
    }

    pub(crate) fn put(&mut self, name: &str, service: &Service) -> Result<(), Rejection> {
        service.check(name).map_err(Rejection::Invalid)?;
        if self.get(name).is_none() && self.by_name.len() >= SERVICES_MAX {
            return Err(Rejection::Limit { what: "services".into(), max: SERVICES_MAX as u64 });
        }
        self.by_name.insert(name.to_owned(), service.clone());
        Ok(())
    }

    /// Adds an account to a service, if that exists.
    pub(crate) fn allow(&mut self, name: &str, account: &AccountName) -> Result<(), Rejection> {
        let Some(mut service) = self.get(name).cloned() else { return Ok(()) };
        service.accounts.insert(account.clone());
        self.put(name, &service)
    }

    pub(crate) fn delete(&mut self, name: &str) -> Result<(), Rejection> {
        self.by_name.remove(name).map(drop).ok_or_else(|| Rejection::missing(ResourceKind::Service, name))
    }

    /// So that a new account with the name of a deleted one gets none of its services.
    pub(crate) fn forget_account(&mut self, account: &AccountName) {
        let named = self.iter().filter(|(_, service)| service.accounts.contains(account));
        for name in named.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.by_name[&name].accounts.remove(account);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_have_a_host_and_a_port() {
        for text in ["127.0.0.1:5432", "localhost:1", "db_1.example.com:65535", "[::1]:80"] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "db",
            "db:",
            ":1",
            "db:0",
            "db:+1",
            "db:65536",
            "::1:80",
            "10.0.0.256:1",
            "a b:1",
            "tcp://db:1",
        ] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_name_is_one_label_in_lower_case() {
        for (name, is_valid) in
            [("db", true), ("db-2", true), ("", false), ("DB", false), ("a.b", false), ("a\nb", false)]
        {
            assert_eq!(check_name("name", name).is_ok(), is_valid, "{name}");
        }
    }
}
