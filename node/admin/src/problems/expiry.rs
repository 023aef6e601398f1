//! Certificates from ACME and API keys that are about to expire.

use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::accounts::Key;
use muster_core::certificates::Host;
use muster_core::headroom::expires_soon;
use muster_core::units::{Millis, Timestamp};
use muster_identity::acme::AcmeConfig;

use crate::app::App;

const DAY: Millis = Millis::from_secs(24 * 3600);
/// A key with a shorter life is meant to expire, like a session.
const KEY_LIFETIME_MIN: Millis = Millis(7 * DAY.0);
/// A key is in use if it was used this long before its end, or later. That covers a monthly job.
const KEY_USED_WITHIN: Millis = Millis(45 * DAY.0);

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let now = app.consensus.now();
    let mut problems = keys(&state, now);
    problems.extend(app.acme.iter().flat_map(|acme| certificates(acme, &state, now)));
    problems
}

fn certificates(acme: &AcmeConfig, state: &ClusterState, now: Timestamp) -> Vec<ClusterProblem> {
    let problem = |host: &str| {
        let (code, what) = certificate_trouble(state.certificates.hosts.get(host)?, &acme.directory, now)?;
        let message = format!("the certificate of `{host}` {what}: `muster domains show {host}` says why");
        let problem = ClusterProblem::warning(code, None, message).about(host);
        // The owner of a route usually controls its DNS record.
        Some(match state.functions.route(host, "/") {
            Some((name, _)) => problem.of_function(name, &state.functions.get(name.as_str())?.owner),
            None => problem,
        })
    };
    acme.wanted(state).into_iter().filter_map(problem).collect()
}

/// The code, and what is wrong. The expiry also covers orders that hang or never begin.
fn certificate_trouble(host: &Host, directory: &str, now: Timestamp) -> Option<(&'static str, String)> {
    let failures = host.failure_at(directory).map_or(0, |failure| failure.count);
    match &host.certificate {
        Some(it) if expires_soon(&(it.issued_at..it.expires_at), now) => {
            Some(("certificate_expiring", format!("is valid only until {}", it.expires_at)))
        }
        Some(_) if failures > 1 => Some(("certificate_failing", "cannot be renewed".to_owned())),
        None if failures > 0 => Some(("certificate_failing", "cannot be ordered".to_owned())),
        _ => None,
    }
}

fn keys(state: &ClusterState, now: Timestamp) -> Vec<ClusterProblem> {
    let mut problems = Vec::new();
    for (name, account) in state.accounts.iter() {
        for (id, key) in &account.keys {
            let Some(end) = imminent_end(key, now) else { continue };
            let message = format!(
                "the API key {id} of `{name}` is in use, and valid only until {end}: replace it with \
                 `muster keys rotate {name} {id}` before then, or revoke it"
            );
            problems.push(ClusterProblem::warning("key_expiring", None, message).of_account(name).about(id));
        }
    }
    problems
}

/// The end of a key whose users will soon be refused, or have been for less than a day.
fn imminent_end(key: &Key, now: Timestamp) -> Option<Timestamp> {
    let end = key.expires_at?;
    let is_needed = key.successor.is_none()
        && end.since(key.created_at) >= KEY_LIFETIME_MIN
        && end.since(key.last_used_at?) <= KEY_USED_WITHIN;
    (is_needed && expires_soon(&(key.created_at..end), now) && now < end + DAY).then_some(end)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::accounts::KeyHash;
    use muster_core::certificates::{Certificate, Failure};
    use muster_core::ids::{KeyId, SealingKeyId};
    use muster_core::secrets::{Encrypted, Sealed};

    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp(number * DAY.0)
    }

    #[test]
    fn a_certificate_is_a_problem_if_its_orders_fail_or_its_end_is_near() {
        let certificate = |days| Certificate {
            directory: "ours".into(),
            chain: String::new(),
            key: Encrypted { key: SealingKeyId(1), value: Sealed([].into()) },
            issued_at: day(0),
            expires_at: day(days),
        };
        let failure = |(count, directory): (u32, &str)| Failure {
            count,
            at: day(0),
            reason: String::new(),
            not_before: None,
            directory: Some(directory.into()),
        };
        for (lifetime_days, failures, today, want) in [
            (None, None, 0, None),
            (None, Some((1, "ours")), 0, Some("certificate_failing")),
            (None, Some((9, "staging")), 0, None),
            (Some(90), Some((1, "ours")), 60, None),
            (Some(90), Some((2, "ours")), 60, Some("certificate_failing")),
            (Some(90), None, 75, None),
            (Some(90), None, 80, Some("certificate_expiring")),
            (Some(90), Some((9, "ours")), 91, Some("certificate_expiring")),
            (Some(6), None, 5, None),
        ] {
            let certificate = lifetime_days.map(certificate).map(Arc::new);
            let host = Host { certificate, failure: failures.map(failure), ..Host::default() };
            let code = certificate_trouble(&host, "ours", day(today)).map(|(code, _)| code);
            assert_eq!(code, want, "{lifetime_days:?}, {failures:?}, day {today}");
        }
    }

    #[test]
    fn only_a_lasting_key_in_use_is_a_problem_before_its_end() {
        for (case, end, used, successor, today, want) in [
            ("in use", Some(90), Some(79), None, 80, true),
            ("used monthly", Some(90), Some(50), None, 80, true),
            ("just expired", Some(90), Some(89), None, 90, true),
            ("long expired", Some(90), Some(89), None, 91, false),
            ("far from its end", Some(90), Some(70), None, 70, false),
            ("never used", Some(90), None, None, 80, false),
            ("abandoned", Some(90), Some(3), None, 80, false),
            ("rotated", Some(90), Some(79), Some(KeyId(2)), 80, false),
            ("short-lived", Some(1), Some(1), None, 1, false),
            ("without an end", None, Some(79), None, 80, false),
        ] {
            let key = Key {
                hash: KeyHash::of(""),
                created_at: day(0),
                expires_at: end.map(day),
                name: None,
                last_used_at: used.map(day),
                encrypted: None,
                maker: None,
                session_of: None,
                person: None,
                scope: None,
                successor,
            };
            assert_eq!(imminent_end(&key, day(today)).is_some(), want, "{case}");
        }
    }
}
