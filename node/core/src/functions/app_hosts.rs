//! The host name that each function has below `http.apps_domain`.
//!
//! A name that is a valid DNS label is its own *plain* label. Every name also has an *encoded* label, from which it can be read
//! back, so no index is needed: `My_app` is `my-app--xa`. A function uses that if it has no plain label, or if that host is taken.
//! If another account has deleted an app with the same name, both stay with that account, and the function has an *owner's* label.

use std::collections::BTreeSet;

use data_encoding::BASE32_DNSSEC;

use super::{Functions, Protocol, is_host_name};
use crate::ClusterState;
use crate::ids::FunctionName;
use crate::references::Owner;

/// Only encoded labels contain it.
const MARK: &str = "--x";
/// Precedes a stem with which no label may begin.
const PADDING: &str = "app";
/// Characters of a name that an encoded label shows. A hash stands for the rest, and all parts fit into [`LABEL_MAX`].
const STEM_MAX: usize = 30;
/// Enough that nobody can find a name with the hash of another.
const HASH_BYTES: usize = 10;
const LABEL_MAX: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppHosts {
    /// The domain with a leading dot.
    suffix: String,
    /// The hosts of the API and the dashboard.
    reserved: BTreeSet<String>,
}

impl AppHosts {
    /// `reserved` may have ports. `None` if some label would not form a host name with `domain`.
    pub fn new<'a>(domain: &str, reserved: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let suffix = format!(".{}", domain.trim_end_matches('.').to_ascii_lowercase());
        let reserved = reserved.into_iter().map(|host| without_port(host).to_ascii_lowercase()).collect();
        is_host_name(&("a".repeat(LABEL_MAX) + &suffix)).then_some(AppHosts { suffix, reserved })
    }

    /// What precedes the domain in a host name. `None` if it is outside the domain, or one of the cluster's own.
    pub fn label_in<'h>(&self, state: &ClusterState, host: &'h str) -> Option<&'h str> {
        let label = host.strip_suffix(&self.suffix)?;
        let mut of_nodes = state.nodes.iter().map(|(_, node)| without_port(&node.profile.http));
        (!self.reserved.contains(host) && !of_nodes.any(|own| own.eq_ignore_ascii_case(host)))
            .then_some(label)
    }

    /// Where a function is served. `None` for a worker or a TCP service.
    pub fn host_of(&self, state: &ClusterState, name: &FunctionName) -> Option<String> {
        let protocol = state.functions.get(name.as_str())?.current().spec.protocol;
        if matches!(protocol, Protocol::None | Protocol::Tcp) {
            return None;
        }
        let if_free = |label: &str| {
            let host = [label, &self.suffix].concat();
            (self.label_in(state, &host).is_some() && state.leaves_host_to(name, &host)).then_some(host)
        };
        if let Some(label) = state.label_of_later_owner(name) {
            return if_free(&label);
        }
        let name = name.as_str();
        Some(name).filter(|name| is_plain(name)).and_then(if_free).or_else(|| if_free(&encoded(name)))
    }

    /// The inverse of [`host_of`](Self::host_of).
    pub fn holder(&self, state: &ClusterState, host: &str) -> Option<FunctionName> {
        let name = state.function_at(self.label_in(state, host)?, host)?;
        (self.host_of(state, &name)? == host).then_some(name)
    }
}

impl ClusterState {
    /// The function that gets the requests for `host`, which begins with `label`. It need not exist, unless the label has a hash.
    pub fn function_at(&self, label: &str, host: &str) -> Option<FunctionName> {
        let name = match self.functions.named_by(label) {
            Some(name) if self.label_of_later_owner(&name).is_some() => return None,
            Some(name) => name,
            None => self
                .functions
                .beginning_like(label)
                .find(|name| self.label_of_later_owner(name).is_some_and(|own| own == label))?
                .clone(),
        };
        self.leaves_host_to(&name, host).then_some(name)
    }

    /// `None` unless the function exists, and its other labels are kept for the owner of a deleted one.
    fn label_of_later_owner(&self, name: &FunctionName) -> Option<String> {
        if !self.former_hosts.keeps_from(name.as_str(), || self.owner_of(name)) {
            return None;
        }
        let Owner { account, created_at } = self.owner_of(name)?;
        Some(with_hash(&stem_and_bits(name.as_str()), &format!("{name} {account} {}", created_at.0)))
    }

    /// Whether a host is neither taken by routes, nor kept for the owner of a deleted app whose route it was.
    fn leaves_host_to(&self, name: &FunctionName, host: &str) -> bool {
        self.functions.leave_host_to(name.as_str(), host)
            && !self.former_hosts.keeps_from(host, || self.owner_of(name))
    }
}

impl Functions {
    /// The name that a plain or encoded label stands for.
    fn named_by(&self, label: &str) -> Option<FunctionName> {
        if is_plain(label) {
            return FunctionName::new(label).ok();
        }
        let short = beginning_of(label).filter(|start| encoded(start.as_str()) == label);
        short.or_else(|| self.beginning_like(label).find(|name| encoded(name.as_str()) == label).cloned())
    }

    /// The functions that a label with a hash may stand for.
    fn beginning_like(&self, label: &str) -> impl Iterator<Item = &FunctionName> {
        beginning_of(label).into_iter().flat_map(|start| {
            let is_cut = start.as_str().len() == STEM_MAX;
            let names = self.by_name.range(start.clone()..).map(|(name, _)| name);
            names.take_while(move |name| {
                **name == start || is_cut && name.as_str().starts_with(start.as_str())
            })
        })
    }

    /// Whether routes leave a host to a function: it holds the root, or all that there are.
    fn leave_host_to(&self, name: &str, host: &str) -> bool {
        self.routes.get(host).is_none_or(|holders| match holders.get("") {
            Some(root) => root.as_str() == name,
            None => holders.values().all(|holder| holder.as_str() == name),
        })
    }
}

fn without_port(address: &str) -> &str {
    address.split(':').next().unwrap_or_default().trim_end_matches('.')
}

/// Two hyphens after two characters are reserved (RFC 5890, section 2.3.1): browsers decode `xn--`, and authorities refuse the rest.
fn begins_well(label: &str) -> bool {
    !label.starts_with('-') && label.get(2..4) != Some("--")
}

fn is_plain(name: &str) -> bool {
    name.len() <= LABEL_MAX
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && begins_well(name)
        && !name.ends_with('-')
        && !name.contains(MARK)
}

fn encoded(name: &str) -> String {
    let short = stem_and_bits(name);
    if name.len() <= STEM_MAX { short } else { with_hash(&short, name) }
}

fn with_hash(label: &str, hashed: &str) -> String {
    format!("{label}-{}", BASE32_DNSSEC.encode(&blake3::hash(hashed.as_bytes()).as_bytes()[..HASH_BYTES]))
}

/// The inverse of [`stem_and_bits`]. A hash may follow.
fn beginning_of(label: &str) -> Option<FunctionName> {
    let (stem, code) = label.rsplit_once(MARK)?;
    let bits = u32::from_str_radix(code.split('-').next()?, 16).ok()?;
    let stem = if bits & 1 == 1 { stem.strip_prefix(PADDING)? } else { stem };
    let restore = |(letter, bit): (char, usize)| match letter {
        _ if bits & (1 << bit) == 0 => letter,
        '-' => '_',
        _ => letter.to_ascii_uppercase(),
    };
    FunctionName::new(&stem.chars().zip(1..=STEM_MAX).map(restore).collect::<String>()).ok()
}

/// After the mark comes a number. Its lowest bit says that the stem is padded, and bit N that the Nth character was replaced.
fn stem_and_bits(name: &str) -> String {
    let mut stem = String::new();
    let mut bits = 0_u32;
    for (letter, bit) in name.chars().zip(1..=STEM_MAX) {
        let allowed = if letter == '_' { '-' } else { letter.to_ascii_lowercase() };
        bits |= u32::from(allowed != letter) << bit;
        stem.push(allowed);
    }
    stem.push_str(MARK);
    if !begins_well(&stem) {
        stem.insert_str(0, PADDING);
        bits |= 1;
    }
    format!("{stem}{bits:x}")
}

#[cfg(test)]
mod tests {
    use proptest::proptest;

    use super::*;

    #[test]
    fn labels_never_change() {
        for (name, plain, label) in [
            ("shop", true, "shop--x0"),
            ("shop--2", true, "shop--2--x0"),
            ("My_app", false, "my-app--xa"),
            ("my-app--xa", false, "my-app--xa--x0"),
            ("_a", false, "app-a--x3"),
            ("xn--a", false, "appxn--a--x1"),
            ("DB", false, "appdb--x7"),
        ] {
            assert_eq!((is_plain(name), encoded(name).as_str()), (plain, label));
        }
    }

    proptest! {
        #[test]
        fn each_name_has_a_valid_label_of_its_own(name in "[apxAX1_-]{1,8}|[a-zA-Z0-9_-]{1,64}") {
            let label = encoded(&name);
            assert!(is_host_name(&format!("{label}.example")) && begins_well(&label) && !is_plain(&label));
            let short = if name.len() <= STEM_MAX { FunctionName::new(&name).ok() } else { None };
            assert_eq!(Functions::default().named_by(&label), short);
        }
    }
}
