//! All addresses at which a node listens. It publishes them as a label, so that other hosts keep their instances from them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use muster_core::nodes::Profile;

pub(crate) const LABEL: &str = "muster.listeners";
/// Bounds the label, and the firewall rules of all hosts.
const ADDRESSES_MAX: usize = 64;

/// `bound`: the addresses in the configuration. `None` if no other host can reach one of them.
pub(crate) fn label(bound: &[SocketAddr]) -> Option<(String, String)> {
    let value = describe(bound, muster_engine::host_addresses);
    (!value.is_empty()).then(|| (LABEL.to_owned(), value))
}

/// What a node has published. `0.0.0.0` stands for all addresses of its host, which are listed too.
pub(crate) fn of(profile: &Profile) -> Vec<SocketAddr> {
    let words = profile.labels.get(LABEL).into_iter().flat_map(|value| value.split(' '));
    words.filter_map(|word| word.parse().ok()).collect()
}

/// This node's profile with its present addresses. `None` if they have not changed.
pub(crate) fn refreshed(profile: &Profile) -> Option<Profile> {
    let published = of(profile);
    let is_derived = |it: &SocketAddr| published.contains(&(Ipv4Addr::UNSPECIFIED, it.port()).into());
    let bound = published.iter().filter(|it| it.ip().is_unspecified() || !is_derived(it));
    let (name, value) = label(&bound.copied().collect::<Vec<_>>())?;
    let mut profile = profile.clone();
    (profile.labels.insert(name, value.clone()) != Some(value)).then_some(profile)
}

fn describe(bound: &[SocketAddr], of_host: impl Fn() -> Vec<Ipv4Addr>) -> String {
    let mut all = BTreeSet::new();
    for address in bound.iter().filter(|address| address.port() != 0) {
        let ips = match address.ip() {
            // `[::]` takes IPv4 connections too.
            any if any.is_unspecified() => {
                of_host().into_iter().take(ADDRESSES_MAX).chain([Ipv4Addr::UNSPECIFIED]).collect()
            }
            IpAddr::V4(ip) if !ip.is_loopback() => vec![ip],
            _ => Vec::new(),
        };
        all.extend(ips.into_iter().map(|ip| SocketAddr::from((ip, address.port()))));
    }
    all.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_all_addresses_is_published_at_each() {
        let of_host = || vec![[10, 0, 0, 1].into(), [10, 1, 0, 1].into()];
        for (bound, published) in [
            (&["[::]:80", "10.0.0.1:90"][..], "0.0.0.0:80 10.0.0.1:80 10.0.0.1:90 10.1.0.1:80"),
            (&["127.0.0.1:80", "[fd00::1]:80", "0.0.0.0:0"], ""),
        ] {
            let bound: Vec<SocketAddr> = bound.iter().map(|it| it.parse().unwrap()).collect();
            assert_eq!(describe(&bound, of_host), published);
        }
    }
}
