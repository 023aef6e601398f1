//! "Did you mean …": finds the name that was probably meant.

use muster_client::Client;
use muster_client::api::{ErrorCode, ProblemDetails};

/// How similar two names must be, from 0 to 1, to be taken for a typing error.
const SIMILAR_MIN: f64 = 0.82;

/// The candidate that is most similar to `wanted`, if there is a similar one. Part of a name counts as similar.
pub(super) fn closest<'a>(wanted: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let wanted = wanted.to_lowercase();
    let similarity = |candidate: &str| {
        let candidate = candidate.to_lowercase();
        let is_part = wanted.len() > 2 && (candidate.starts_with(&wanted) || wanted.starts_with(&candidate));
        strsim::jaro_winkler(&wanted, &candidate).max(if is_part { SIMILAR_MIN } else { 0.0 })
    };
    let rated = candidates.into_iter().map(|candidate| (similarity(candidate), candidate));
    let similar = rated.filter(|(similarity, _)| *similarity >= SIMILAR_MIN);
    similar.max_by(|(one, _), (other, _)| one.total_cmp(other)).map(|(_, candidate)| candidate)
}

/// The similar name of an existing function or account, after a node answered that there is none with the given name.
pub(super) async fn of_missing(client: &Client, problem: &ProblemDetails) -> Option<String> {
    // Best effort: there is no suggestion without permission to list the names.
    let (wanted, names): (_, Vec<String>) = match problem.code {
        ErrorCode::NoFunction => (
            problem.subject.function.as_ref()?,
            client.wire().functions().await.ok()?.into_iter().map(|function| function.name).collect(),
        ),
        ErrorCode::NoAccount => (
            problem.subject.account.as_ref()?,
            client.accounts().await.ok()?.into_iter().map(|account| account.name).collect(),
        ),
        _ => return None,
    };
    closest(wanted, names.iter().map(String::as_str)).map(str::to_owned).filter(|meant| meant != wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_name_is_found() {
        let names = ["alpha", "beta", "memory_mb", "startup_timeout_ms", "timeout_ms", "keep_alive_ms"];
        for (wanted, meant) in [
            ("alhpa", Some("alpha")),
            ("Alpha", Some("alpha")),
            ("memory", Some("memory_mb")),
            ("timeout", Some("timeout_ms")),
            ("keepalive", Some("keep_alive_ms")),
            ("gamma", None),
            ("b", None),
            ("", None),
        ] {
            assert_eq!(closest(wanted, names), meant, "{wanted}");
        }
    }
}
