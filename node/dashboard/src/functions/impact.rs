//! What each deployment changed, and how the function did while that version was the current one.

use std::collections::BTreeSet;

use muster_api::{Series, Version};
use serde_json::{Value, json};

use crate::format::unix_seconds;

/// A version is slower if its p95 is this many times that of the one before, and [`SLOWER_MS`] more.
const SLOWER_FACTOR: f64 = 2.0;
const SLOWER_MS: f64 = 20.0;
/// Fewer requests say too little to blame a version.
const REQUESTS_MIN: u64 = 5;

pub(super) struct Impact<'a> {
    pub(super) version: &'a Version,
    /// Against the version before. Empty if that is not retained.
    pub(super) changes: Vec<String>,
    pub(super) requests: u64,
    pub(super) failures: u64,
    /// The median of the steps' p95, weighted by requests, so that one cold start does not decide it.
    pub(super) p95_ms: Option<f64>,
    /// The last earlier version with enough requests, and its p95, if this one is slower.
    pub(super) slower_than: Option<(u64, f64)>,
}

/// `versions` and the result are newest first.
pub(super) fn of_versions<'a>(versions: &'a [Version], series: Option<&Series>) -> Vec<Impact<'a>> {
    let mut impacts = Vec::new();
    let mut baseline = None;
    for (index, version) in versions.iter().enumerate().rev() {
        let is_next_to = |other: &&Version| other.version.abs_diff(version.version) == 1;
        let earlier = versions.get(index + 1).filter(is_next_to);
        let later = versions[..index].last();
        let from = unix_seconds(&version.created_at);
        let to = match later {
            None => u64::MAX,
            Some(later) if is_next_to(&later) => unix_seconds(&later.created_at),
            // Only an alias has kept it, and when it was replaced is unknown.
            Some(_) => from,
        };
        let (requests, failures, p95_ms) = series.map(|series| between(series, from, to)).unwrap_or_default();
        // While a version is not ready, an earlier one serves its requests.
        let judged = if version.worked && requests >= REQUESTS_MIN { p95_ms } else { None };
        let slower_than = baseline.filter(|&(_, before)| judged.is_some_and(|p95| is_slower(p95, before)));
        baseline = judged.map(|p95| (version.version, p95)).or(baseline);
        let changes = earlier.map(|earlier| changes(earlier, version)).unwrap_or_default();
        impacts.push(Impact { version, changes, requests, failures, p95_ms, slower_than });
    }
    impacts.reverse();
    impacts
}

/// The newest deployment that made the function slower, unless a later one has undone that.
pub(super) fn culprit<'i, 'a>(impacts: &'i [Impact<'a>]) -> Option<&'i Impact<'a>> {
    let index = impacts.iter().position(|impact| impact.slower_than.is_some())?;
    let (_, before) = impacts[index].slower_than?;
    let undoes = |later: &Impact<'_>| {
        later.version.restores.is_some_and(|restored| restored < impacts[index].version.version)
            || later.p95_ms.is_some_and(|p95| !is_slower(p95, before))
    };
    (!impacts[..index].iter().any(undoes)).then_some(&impacts[index])
}

fn is_slower(p95_ms: f64, before_ms: f64) -> bool {
    p95_ms >= before_ms * SLOWER_FACTOR && p95_ms >= before_ms + SLOWER_MS
}

/// Requests, failures and p95 of the steps that lie wholly between two times. A step with a deployment has both versions.
fn between(series: &Series, from: u64, to: u64) -> (u64, u64, Option<f64>) {
    let mut failures = 0;
    let mut steps = Vec::new();
    let columns = series.times.iter().zip(&series.requests).zip(&series.failures).zip(&series.p95_ms);
    for (((&time, &requests), &failed), &p95) in columns {
        if let Some(p95) = p95
            && time >= from
            && time + series.step_seconds <= to
        {
            failures += failed;
            steps.push((p95, requests));
        }
    }
    steps.sort_by(|a, b| a.0.total_cmp(&b.0));
    let requests = steps.iter().map(|(_, requests)| requests).sum::<u64>();
    let mut seen = 0;
    let median = steps.iter().find(|(_, count)| {
        seen += count;
        seen * 2 >= requests
    });
    (requests, failures, median.map(|(p95, _)| *p95))
}

fn changes(earlier: &Version, version: &Version) -> Vec<String> {
    let mut found = Vec::new();
    compare("", &json!(earlier.spec), &json!(version.spec), &mut found);
    if earlier.image_id != version.image_id && earlier.spec.image == version.spec.image {
        found.push("image".to_owned());
    }
    if found.is_empty() {
        found.push("a secret or a restart".to_owned());
    }
    found
}

/// Names the fields that differ. Only numbers and switches come with their values: strings may be long, or secret.
fn compare(path: &str, before: &Value, after: &Value, found: &mut Vec<String>) {
    let is_short = |value: &Value| value.is_number() || value.is_boolean();
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                compare(&path, &before[key], &after[key], found);
            }
        }
        _ if path == "package" => found.push("code".to_owned()),
        _ if is_short(before) && is_short(after) => found.push(format!("{path} {before} → {after}")),
        _ => found.push(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each version is deployed 5 s into a minute of its own, and has that minute's p95. Returns the blamed one.
    fn blamed(versions: &[(f64, Option<u64>)]) -> Option<u64> {
        blamed_unless_broken(versions, None)
    }

    fn blamed_unless_broken(versions: &[(f64, Option<u64>)], never_ready: Option<u64>) -> Option<u64> {
        let mut series = Series { step_seconds: 10, ..Series::default() };
        let mut deployed = Vec::new();
        for (minute, (p95, restores)) in (0u64..).zip(versions) {
            for step in 0..6 {
                series.times.push(minute * 60 + step * 10);
                series.requests.push(10);
                series.failures.push(0);
                // The new instances start in the first two steps.
                series.p95_ms.push(Some(if step < 2 { 900.0 } else { *p95 }));
            }
            let version = json!({
                "version": minute + 1, "current": false, "created_at": format!("1970-01-01T00:{minute:02}:05Z"),
                "by": "a", "restores": restores, "aliases": {}, "spec": {}, "worked": never_ready != Some(minute + 1),
            });
            deployed.insert(0, serde_json::from_value(version).unwrap());
        }
        culprit(&of_versions(&deployed, Some(&series))).map(|impact| impact.version.version)
    }

    #[test]
    fn the_deployment_that_made_it_slow_is_blamed_until_it_is_undone() {
        assert_eq!(blamed(&[(10.0, None), (12.0, None)]), None);
        assert_eq!(blamed(&[(1.0, None), (5.0, None)]), None);
        assert_eq!(blamed(&[(10.0, None), (300.0, None)]), Some(2));
        assert_eq!(blamed(&[(10.0, None), (300.0, None), (310.0, None)]), Some(2));
        assert_eq!(blamed(&[(10.0, None), (300.0, None), (11.0, None)]), None);
        assert_eq!(blamed(&[(10.0, None), (300.0, None), (300.0, Some(1))]), None);
    }

    #[test]
    fn a_version_that_was_never_ready_is_not_blamed() {
        assert_eq!(blamed_unless_broken(&[(10.0, None), (300.0, None)], Some(2)), None);
        assert_eq!(blamed_unless_broken(&[(10.0, None), (300.0, None), (300.0, None)], Some(2)), Some(3));
    }

    #[test]
    fn changes_show_no_strings() {
        let before = json!({ "package": "a", "memory_mb": 128, "env": { "A": "1", "B": "2" } });
        let after = json!({ "package": "b", "memory_mb": 64, "env": { "A": "1", "C": "password" } });
        let mut found = Vec::new();
        compare("", &before, &after, &mut found);
        assert_eq!(found, ["env.B", "env.C", "memory_mb 128 → 64", "code"]);
    }
}
