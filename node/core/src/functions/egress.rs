//! The destinations to which a spec confines its instances.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use super::Spec;
use crate::services::{is_host_name, parse_port};

/// An entry of `egress`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressRule {
    pub to: EgressTarget,
    /// `None`: all ports.
    pub port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EgressTarget {
    /// In lower case.
    Name(String),
    /// With the length of its prefix.
    Network(Ipv4Addr, u8),
}

impl FromStr for EgressRule {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (to, port) = match text.split_once(':') {
            Some((to, port)) => (to, Some(parse_port(port).ok_or(())?)),
            None => (text, None),
        };
        if is_host_name(to) {
            return Ok(EgressRule { to: EgressTarget::Name(to.to_ascii_lowercase()), port });
        }
        let (address, length) = to.split_once('/').unwrap_or((to, "32"));
        let length = length.parse().ok().filter(|length| *length <= 32).ok_or(())?;
        Ok(EgressRule { to: EgressTarget::Network(address.parse().map_err(drop)?, length), port })
    }
}

impl fmt::Display for EgressRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            EgressTarget::Name(name) => write!(f, "{name}")?,
            EgressTarget::Network(address, 32) => write!(f, "{address}")?,
            EgressTarget::Network(address, length) => write!(f, "{address}/{length}")?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl EgressTarget {
    /// The state knows no addresses of names, so only the network of all addresses covers a name.
    fn covers(&self, other: &EgressTarget) -> bool {
        match (self, other) {
            (EgressTarget::Network(_, 0), _) => true,
            (EgressTarget::Network(address, length), EgressTarget::Network(inner, inner_length)) => {
                let shared_bits = (address.to_bits() ^ inner.to_bits()).leading_zeros();
                length <= inner_length && shared_bits >= u32::from(*length)
            }
            _ => self == other,
        }
    }
}

impl EgressRule {
    fn covers(&self, other: &EgressRule) -> bool {
        self.to.covers(&other.to) && (self.port.is_none() || self.port == other.port)
    }

    /// What both rules allow.
    fn overlap(&self, other: &EgressRule) -> Option<EgressRule> {
        let to = if other.to.covers(&self.to) { &self.to } else { &other.to };
        let overlap = EgressRule { to: to.clone(), port: self.port.or(other.port) };
        (self.covers(&overlap) && other.covers(&overlap)).then_some(overlap)
    }
}

impl Spec {
    /// Makes its instances reach no destination that those of `present` do not. Returns whether that has changed it.
    pub(super) fn confine_to(&mut self, present: &Spec) -> bool {
        let Some(allowed) = present.hosting.egress_rules() else { return false };
        let Some(own) = self.hosting.egress_rules() else {
            self.hosting.egress.clone_from(&present.hosting.egress);
            return true;
        };
        if own.iter().all(|rule| allowed.iter().any(|wider| wider.covers(rule))) {
            return false;
        }
        let mut kept: Vec<EgressRule> = Vec::new();
        for overlap in own.iter().flat_map(|rule| allowed.iter().filter_map(|other| rule.overlap(other))) {
            if !kept.iter().any(|wider| wider.covers(&overlap)) {
                kept.push(overlap);
            }
        }
        self.hosting.egress = Some(kept.iter().map(ToString::to_string).collect());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::tests::spec;
    use super::*;

    #[test]
    fn a_confined_spec_reaches_what_both_reach() {
        let with = |egress: Option<&str>| {
            let mut spec = spec();
            spec.hosting.egress = egress.map(|text| text.split_whitespace().map(str::to_owned).collect());
            spec
        };
        for (own, present, expected) in [
            (None, None, None),
            (Some("A.test"), None, Some("A.test")),
            (Some("A.test:443"), Some("a.test b.test"), Some("A.test:443")),
            (None, Some(""), Some("")),
            (None, Some("a.test:443"), Some("a.test:443")),
            (Some("a.test b.test:80 c.test"), Some("a.test:443 b.test:443"), Some("a.test:443")),
            (Some("a.test"), Some("10.0.0.0/8"), Some("")),
            (Some("a.test 10.0.0.7"), Some("0.0.0.0/0:443"), Some("a.test:443 10.0.0.7:443")),
            (Some("10.0.0.0/8:22"), Some("10.1.0.0/16 10.1.2.3 11.0.0.0/16"), Some("10.1.0.0/16:22")),
            (Some("10.0.0.0/24"), Some("10.0.1.0/24 10.0.0.128/25"), Some("10.0.0.128/25")),
        ] {
            let mut spec = with(own);
            assert_eq!(spec.confine_to(&with(present)), own != expected, "{own:?} within {present:?}");
            assert_eq!(spec, with(expected), "{own:?} within {present:?}");
        }
    }

    #[test]
    fn egress_rules_name_hosts_and_networks() {
        let network = |address: [u8; 4], length| EgressTarget::Network(address.into(), length);
        for (text, to, port) in [
            ("API.example.com:443", EgressTarget::Name("api.example.com".into()), Some(443)),
            ("mail", EgressTarget::Name("mail".into()), None),
            ("10.1.0.0/16", network([10, 1, 0, 0], 16), None),
            ("0.0.0.0/0:443", network([0; 4], 0), Some(443)),
            ("10.0.0.7:5432", network([10, 0, 0, 7], 32), Some(5432)),
        ] {
            assert_eq!(text.parse(), Ok(EgressRule { to, port }));
        }
        for text in
            ["", "*.example.com", "https://a.example", "10.0.0.0/33", "10.0.0", "a:0", "::1", "a\n-j ACCEPT"]
        {
            assert_eq!(text.parse::<EgressRule>(), Err(()), "{text}");
        }
    }
}
