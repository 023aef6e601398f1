//! Which functions get a first certificate for their host below `http.apps_domain`.
//!
//! Any developer can create functions, and authorities limit the certificates of a domain. So a weekly allowance paces first orders.
//! It also limits the stored certificates, because those of deleted functions count too. Renewals do not count, as at Let's Encrypt.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use muster_core::ClusterState;
use muster_core::certificates::{Certificate, Certificates, Host};
use muster_core::units::{Millis, Timestamp};
use parking_lot::Mutex;

use super::AcmeConfig;

const WEEK: Millis = Millis::from_secs(7 * 24 * 3600);

/// When the earliest certificate that this process has seen of each host was issued. The state has only the latest, so a renewal
/// from before the node's start counts as a first certificate. Clones share the same state.
#[derive(Clone, Default)]
pub struct FirstIssues(Arc<Mutex<BTreeMap<String, Timestamp>>>);

impl fmt::Debug for FirstIssues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FirstIssues")
    }
}

impl AcmeConfig {
    /// The hosts of functions whose first order may begin now: public ones first, and then the newest, for which somebody waits.
    pub fn new_app_hosts(&self, state: &ClusterState, now: Timestamp) -> Vec<String> {
        let Some(apps) = &self.apps else { return Vec::new() };
        let known = &state.certificates.hosts;
        let counted = known.iter().filter(|(host, known)| {
            self.uses_allowance(host, known, now)
                && !state.functions.has_host(host)
                && apps.label_in(state, host).is_some()
        });
        let used = counted.count();
        // Few private functions are opened in a browser, so they leave half to the public ones.
        let allowance = |is_public: bool| self.apps_per_week.div_ceil(if is_public { 1 } else { 2 });
        let mut waiting: Vec<_> = (state.functions.iter())
            .filter(|(_, function)| used < allowance(function.current().spec.public))
            .filter_map(|(name, function)| {
                Some((
                    function.current().spec.public,
                    function.current().created_at,
                    apps.host_of(state, name)?,
                ))
            })
            .filter(|(.., host)| !known.contains_key(host) && !state.functions.has_host(host))
            .collect();
        waiting.sort_unstable();
        let admitted = waiting.into_iter().rev().zip(used..);
        admitted
            .take_while(|((is_public, ..), used)| *used < allowance(*is_public))
            .map(|((.., host), _)| host)
            .collect()
    }

    /// To be called when the certificates have changed.
    pub(super) fn note_issues(&self, certificates: &Certificates) {
        let mut first = self.first_issues.0.lock();
        let issues = certificates.hosts.iter().filter_map(|(host, known)| {
            let issued_at = self.present(known)?.issued_at;
            Some((host.clone(), first.get(host).copied().unwrap_or(issued_at)))
        });
        *first = issues.collect();
    }

    /// An order that still fails counts, because it may succeed at any time.
    fn uses_allowance(&self, host: &str, known: &Host, now: Timestamp) -> bool {
        let first = self.first_issues.0.lock().get(host).copied();
        self.present(known).is_none_or(|present| now < first.unwrap_or(present.issued_at) + WEEK)
    }

    fn present<'a>(&self, known: &'a Host) -> Option<&'a Certificate> {
        known.certificate.as_deref().filter(|present| present.directory == self.directory)
    }
}

#[cfg(test)]
mod tests {
    use muster_core::ids::SealingKeyId;
    use muster_core::secrets::{Encrypted, Sealed};

    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp(number * 24 * 3_600_000)
    }

    /// The state in which each host has a certificate from a directory and a day.
    fn issued(hosts: &[(&str, &str, u64)]) -> Certificates {
        let host = |&(host, directory, on): &(&str, &str, u64)| {
            let certificate = Certificate {
                directory: directory.to_owned(),
                chain: String::new(),
                key: Encrypted { key: SealingKeyId(1), value: Sealed([].into()) },
                issued_at: day(on),
                expires_at: day(on + 90),
            };
            (host.to_owned(), Host { certificate: Some(Arc::new(certificate)), ..Host::default() })
        };
        Certificates { account: None, hosts: hosts.iter().map(host).collect() }
    }

    #[test]
    fn only_first_certificates_use_the_allowance() {
        let config: AcmeConfig = toml::from_str("directory = 'ours'\nlisten = '127.0.0.1:80'").unwrap();
        config.note_issues(&issued(&[("renewed", "ours", 0), ("moved", "staging", 0), ("back", "ours", 0)]));
        config.note_issues(&issued(&[("renewed", "ours", 0), ("moved", "staging", 0)]));
        let now = issued(&["renewed", "moved", "back", "new"].map(|host| (host, "ours", 60)));
        config.note_issues(&now);
        let counted = |on| -> Vec<&str> {
            let hosts = now.hosts.iter().filter(|(host, known)| config.uses_allowance(host, known, day(on)));
            hosts.map(|(host, _)| host.as_str()).collect()
        };
        assert_eq!((counted(61), counted(67)), (vec!["back", "moved", "new"], vec![]));
    }
}
