//! "Did you mean …": finds the name that was probably meant.

/// How similar two names must be, from 0 to 1, to be taken for a typing error.
const SIMILAR_MIN: f64 = 0.82;

/// The candidate that is most similar to `wanted`, if there is a similar one. Part of a name counts as similar.
pub fn closest<'a>(wanted: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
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
