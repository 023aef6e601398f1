//! Counts by path the successful requests that have reported none of their function's units, and words the problem.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::functions::Function;
use muster_core::ids::{AccountName, FunctionName, NodeId};
use muster_core::units::{Millis, Timestamp};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The code of the problems of [`Gateway::unreported_units`](crate::Gateway::unreported_units).
pub const UNITS_UNREPORTED: &str = "units_unreported";

/// With these three limits, the problems fill at most two thirds of a node's health report.
const PROBLEMS_MAX: usize = 32;
const PATHS_MAX: usize = 10;
const PATH_MAX_BYTES: usize = 64;
/// What could end a quotation, or be taken for markup.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'`').add(b'"').add(b'\\').add(b'<').add(b'>');
/// A request with a report does not end the problem, because a path may report only sometimes.
const FORGOTTEN_AFTER: Millis = Millis::from_secs(3600);
const REMEDY: &str =
    "Report the units, with a count of 0 if the path is free, or leave the path out of `allowed_paths`";

/// By function and the time of its last deployment, so that each deployment begins at zero.
#[derive(Default)]
pub(crate) struct Unreported(BTreeMap<(FunctionName, Timestamp), Counts>);

#[derive(Default)]
pub(crate) struct Counts {
    /// Oldest first.
    paths: Vec<Path>,
    /// Including the requests for paths that were displaced.
    total: u64,
    /// The version that has served the last request, and when.
    version: u64,
    last_at: Timestamp,
}

struct Path {
    text: String,
    /// Who has requested it first.
    account: AccountName,
    requests: u64,
}

impl Unreported {
    pub(crate) fn of(&mut self, name: &FunctionName, function: &Function) -> &mut Counts {
        self.0.entry((name.clone(), function.current().created_at)).or_default()
    }

    /// Also forgets the counts that are outdated.
    pub(crate) fn problems(
        &mut self,
        state: &ClusterState,
        node: NodeId,
        now: Timestamp,
    ) -> Vec<ClusterProblem> {
        let mut problems = Vec::new();
        self.0.retain(|(name, deployed_at), counts| {
            let Some(function) = state.functions.get(name.as_str()) else { return false };
            let current = function.current();
            // The previous version serves for a moment after the deployment that fixes it.
            let still_serves = counts.version == current.number
                || state.instances.of_function(name.as_str()).any(|(_, it)| it.version == counts.version);
            let lasts = still_serves && current.created_at == *deployed_at && now < counts.last_at + FORGOTTEN_AFTER;
            if lasts && problems.len() < PROBLEMS_MAX {
                let message = format!(
                    "function `{name}`: successful requests on node {node} have reported none of its `units`: {}. {REMEDY}",
                    counts.list()
                );
                let problem = ClusterProblem::warning(UNITS_UNREPORTED, Some(node.0), message);
                problems.push(problem.of_function(name, &function.owner));
            }
            lasts
        });
        problems
    }
}

impl Counts {
    /// Returns a line for the instance's log for each of the first paths, and each time that the total has doubled.
    pub(crate) fn add(
        &mut self,
        path: &str,
        account: &AccountName,
        version: u64,
        now: Timestamp,
    ) -> Option<String> {
        self.total += 1;
        self.version = version;
        self.last_at = now;
        let text: String =
            utf8_percent_encode(path, ESCAPED).flat_map(str::chars).take(PATH_MAX_BYTES).collect();
        let listed = self.paths.len();
        if let Some(known) = self.paths.iter_mut().find(|known| known.text == text) {
            known.requests += 1;
        } else {
            self.make_room();
            self.paths.push(Path { text, account: account.clone(), requests: 1 });
        }
        (self.paths.len() > listed || self.total.is_power_of_two()).then(|| {
            format!("successful requests have reported none of the `units`: {}. {REMEDY}", self.list())
        })
    }

    /// Displaces the rarest path of the account with the most paths, so that a flood of paths hides nobody else's.
    fn make_room(&mut self) {
        let rank = |path: &Path| {
            let of_account = self.paths.iter().filter(|other| other.account == path.account).count();
            (Reverse(of_account), path.requests)
        };
        if self.paths.len() >= PATHS_MAX
            && let Some(at) = (0..PATHS_MAX).min_by_key(|at| rank(&self.paths[*at]))
        {
            self.paths.remove(at);
        }
    }

    fn list(&self) -> String {
        let mut paths: Vec<&Path> = self.paths.iter().collect();
        paths.sort_by_key(|path| Reverse(path.requests));
        let mut items: Vec<_> =
            paths.iter().map(|path| format!("{} for `{}`", path.requests, path.text)).collect();
        let others = self.total - paths.iter().map(|path| path.requests).sum::<u64>();
        if others > 0 {
            items.push(format!("{others} for other paths"));
        }
        items.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(counts: &mut Counts, account: &str, path: &str) -> Option<String> {
        counts.add(path, &account.parse().unwrap(), 1, Timestamp(0))
    }

    #[test]
    fn a_flood_of_paths_hides_no_other_path_and_fills_no_log() {
        let mut counts = Counts::default();
        add(&mut counts, "nina", "/rare");
        let mut lines = 0;
        for number in 0..1_000 {
            let junk = format!("/{number}");
            for path in [junk.as_str(), junk.as_str(), "/often"] {
                lines += usize::from(add(&mut counts, "flooder", path).is_some());
            }
        }
        add(&mut counts, "otto", "/late");
        let list = counts.list();
        assert!(list.starts_with("1000 for `/often`, 2 for `/993`, "), "{list}");
        assert!(list.ends_with("1 for `/rare`, 1 for `/late`, 1986 for other paths"), "{list}");
        assert!((10..=21).contains(&lines), "{lines}");
    }

    #[test]
    fn a_path_is_short_and_stays_inside_its_quotes() {
        for (path, shown) in [
            ("/v1/a%20b".to_owned(), "/v1/a%20b".to_owned()),
            ("/`<b>\"\u{202e}".to_owned(), "/%60%3Cb%3E%22%E2%80%AE".to_owned()),
            ("/a".repeat(5_000), "/a".repeat(32)),
        ] {
            let line = add(&mut Counts::default(), "nina", &path).unwrap();
            assert!(line.contains(&format!(": 1 for `{shown}`. Report")), "{line}");
        }
    }
}
