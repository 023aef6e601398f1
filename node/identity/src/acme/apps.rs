//! Which functions get a first certificate for their host below `http.apps_domain`.
//!
//! Any developer can create functions, and authorities limit the certificates of a domain. So a weekly allowance paces first orders.
//! It also limits the stored certificates, because those of deleted functions count too.

use muster_core::ClusterState;
use muster_core::certificates::Host;
use muster_core::units::{Millis, Timestamp};

use super::AcmeConfig;

const WEEK: Millis = Millis::from_secs(7 * 24 * 3600);

impl AcmeConfig {
    /// The hosts of functions whose first order may begin now: public ones first, and then the newest, for which somebody waits.
    pub fn new_app_hosts(&self, state: &ClusterState, now: Timestamp) -> Vec<String> {
        let Some(apps) = &self.apps else { return Vec::new() };
        let known = &state.certificates.hosts;
        let counted = known.iter().filter(|(host, known)| {
            self.uses_allowance(known, now)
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

    /// An order that still fails counts, because it may succeed at any time.
    fn uses_allowance(&self, known: &Host, now: Timestamp) -> bool {
        let present = known.certificate.as_ref().filter(|present| present.directory == self.directory);
        present.is_none_or(|present| now < present.issued_at + WEEK)
    }
}
