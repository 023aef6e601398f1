//! The usage ledger counts every acknowledged invocation once, and none that did not run.
//!
//! For each account and function, the count is at least the number of acknowledged invocations and at most the number that
//! may have run. With `usage_durability = "interval"`, a power cut may lose the most recent records; times in which the
//! machine was too slow are subtracted. The charged instance time must match the time that instances ran.
//!
//! A destroyed store takes the records with it that were not in the ledger yet, unless the durability is `replicated`.

use std::collections::BTreeMap;

use muster_api::UsageDurability;

use super::super::catalog;
use super::super::disturbance::Spans;
use super::super::evidence::Evidence;
use super::super::faults::{clock_drift, power_cut};
use super::super::history::Entry;
use super::super::op::{Op, Verdict};
use super::{Finding, Invariant};

/// A node keeps this many ended instances. With more, their total time is unknown.
const ENDED_LISTED_MAX: usize = 512;

pub(super) struct Usage;

#[derive(Default)]
struct ExpectedUsage {
    acknowledged: u64,
    least: u64,
    most: u64,
    /// The duration of acknowledged work, in milliseconds of the slowest clock.
    busy_least_ms: u64,
}

impl Invariant for Usage {
    fn name(&self) -> &'static str {
        "usage"
    }

    fn statement(&self) -> &'static str {
        "the ledger counts acknowledged invocations once and nothing that did not run; it charges the time that instances ran"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(6);
        counts(run, &mut finding);
        instance_time(run, &mut finding);
        finding
    }
}

/// The results of the clients, by account and function.
fn expected(run: &Evidence) -> BTreeMap<(&str, &str), ExpectedUsage> {
    let accounts = accounts(run);
    let crashes = Crashes::of(run);
    let drifts = Drifts::of(run);
    let mut expected: BTreeMap<(&str, &str), ExpectedUsage> = BTreeMap::new();
    for entry in &run.entries {
        let (Op::Invoke { function, caller, work_ms, .. } | Op::Call { function, caller, work_ms, .. }) =
            &entry.op
        else {
            continue;
        };
        let Some(outcome) = entry.outcome() else {
            continue;
        };
        let account = accounts.get(caller.as_str()).copied().unwrap_or(caller);
        let expected = expected.entry((account, function)).or_default();
        match outcome.verdict {
            Verdict::Done => {
                expected.most += 1;
                expected.acknowledged += 1;
                if !crashes.may_have_forgotten(entry, function) {
                    expected.least += 1;
                    let slower_ppm = if drifts.may_have_measured(entry) { Drifts::MOST_PPM } else { 0 };
                    expected.busy_least_ms += work_ms - (work_ms * slower_ppm).div_ceil(1_000_000);
                }
            }
            // An idempotent invocation may have been retried.
            Verdict::Failed | Verdict::Unknown => expected.most += 1,
            // If the connection was refused, there is no record. Otherwise there may be one, even for an attempt that failed at the
            // instance.
            Verdict::Refused | Verdict::Skipped => {}
        }
    }
    expected
}

fn counts(run: &Evidence, finding: &mut Finding) {
    let expected = expected(run);
    for row in &run.final_state.usage {
        let key = (row.account.as_str(), row.function.as_str());
        let has_history =
            ![catalog::SCHEDULED, catalog::LONG, catalog::POISONED, catalog::STATEFUL, catalog::PER_TENANT]
                .contains(&key.1);
        if row.invocations > 0 && !expected.contains_key(&key) && has_history {
            finding.violate(format!("{key:?} is charged for {} invocations, but made none", row.invocations));
        }
    }
    for row in reconcile(run) {
        finding.examined += 1;
        let UsageComparison { account, function, least, most, counted, busy_ms, .. } = &row;
        if !row.counts() {
            let most = most.map_or_else(|| "any number".to_owned(), |most| most.to_string());
            finding.violate(format!(
                "{account} × {function}: the ledger counts {counted}; acknowledged {least}, possible {most}"
            ));
        }
        if !row.busy() {
            finding.violate(format!(
                "{account} × {function}: {busy_ms} ms busy, but acknowledged work took {} ms",
                row.busy_least_ms
            ));
        }
    }
}

/// The invocations of one function by one account, in the ledger and according to clients.
#[derive(Clone, Debug)]
pub struct UsageComparison {
    pub account: String,
    pub function: String,
    pub acknowledged: u64,
    /// Acknowledged invocations whose records cannot be lost.
    pub least: u64,
    /// Invocations that may have run; `None` if retries are counted too.
    pub most: Option<u64>,
    pub counted: u64,
    pub busy_ms: u64,
    pub busy_least_ms: u64,
}

impl UsageComparison {
    pub fn holds(&self) -> bool {
        self.counts() && self.busy()
    }

    fn counts(&self) -> bool {
        self.least <= self.counted && self.most.is_none_or(|most| self.counted <= most)
    }

    /// Each measurement is rounded down to whole milliseconds.
    fn busy(&self) -> bool {
        self.busy_ms + self.counted >= self.busy_least_ms
    }
}

/// By account and function, without those for which nothing ran and nothing is counted.
pub fn reconcile(run: &Evidence) -> Vec<UsageComparison> {
    let mut ledger: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for row in &run.final_state.usage {
        ledger.insert((&row.account, &row.function), (row.invocations, row.busy_ms));
    }
    let row = |((account, function), expected): ((&str, &str), ExpectedUsage)| {
        let (counted, busy_ms) = ledger.get(&(account, function)).copied().unwrap_or((0, 0));
        let account = account.to_owned();
        let function = function.to_owned();
        // Every attempt is counted, if there can be several.
        let is_repeated = [catalog::IDEMPOTENT, catalog::BACKGROUND, catalog::DOOMED];
        let most = (!is_repeated.contains(&function.as_str())).then_some(expected.most);
        let ExpectedUsage { acknowledged, least, busy_least_ms, .. } = expected;
        UsageComparison { account, function, acknowledged, least, most, counted, busy_ms, busy_least_ms }
    };
    let is_used = |(key, expected): &((&str, &str), ExpectedUsage)| {
        expected.most > 0 || ledger.get(key).is_some_and(|(counted, _)| *counted > 0)
    };
    expected(run).into_iter().filter(is_used).map(row).collect()
}

/// The accounts of callers that are keys.
fn accounts(run: &Evidence) -> BTreeMap<&str, &str> {
    let mut accounts = BTreeMap::new();
    for entry in &run.entries {
        if let Op::CreateKey { account, label } = &entry.op {
            accounts.insert(label.as_str(), account.as_str());
        }
    }
    accounts
}

/// The times of power cuts, which may lose records that are written at intervals.
struct Crashes {
    by_node: BTreeMap<u64, Spans>,
    stalls: Spans,
    loss_us: u64,
    rebuilds: BTreeMap<u64, Spans>,
    /// The time from the journal to the ledger: that of a write.
    shipping_us: u64,
}

impl Crashes {
    fn of(run: &Evidence) -> Self {
        let cuts = || run.windows.iter().filter(|window| window.fault == power_cut::NAME);
        let hit = |node| cuts().filter(move |window| window.nodes.contains(&node));
        let spans = |node| Spans::new(hit(node).map(|window| (window.begin_us, window.healed_us)));
        let by_node = (1..=run.plan.nodes).map(|node| (node, spans(node))).collect();
        let stalls = Spans::new(run.stalls.iter().copied());
        Crashes {
            by_node,
            stalls,
            loss_us: run.bounds.usage_loss_ms * 1_000,
            rebuilds: run.rebuilds(),
            shipping_us: run.bounds.recovery_ms * 1_000,
        }
    }

    /// Whether a crash may have lost the record of an answered invocation.
    fn may_have_forgotten(&self, entry: &Entry, function: &str) -> bool {
        if catalog::durability(function) != Some(UsageDurability::Replicated)
            && self.lost_the_journal_of(entry)
        {
            return true;
        }
        if catalog::durability(function) != Some(UsageDurability::Interval) {
            return false;
        }
        let host = entry.outcome().and_then(|outcome| outcome.host);
        let Some(end_us) = entry.end_us() else {
            return true;
        };
        let Some(spans) = host.and_then(|host| self.by_node.get(&host)) else {
            return true;
        };
        // The end of the response may have been sent shortly before the crash.
        spans.touch(entry.begin_us, self.durable_us(end_us))
    }

    fn lost_the_journal_of(&self, entry: &Entry) -> bool {
        let Some((end_us, outcome)) = &entry.end else { return false };
        let rebuilds = outcome.host.and_then(|host| self.rebuilds.get(&host));
        rebuilds.is_some_and(|spans| spans.touch(entry.begin_us, self.durable_us(*end_us) + self.shipping_us))
    }

    /// When a record that was created at `end_us` is certainly durable. Times in which the machine was too slow do not count.
    fn durable_us(&self, end_us: u64) -> u64 {
        let soon_us = end_us + self.loss_us;
        if !self.stalls.touch(end_us, soon_us) {
            return soon_us;
        }
        let mut left_us = self.loss_us;
        for (from_us, to_us) in self.stalls.gaps(end_us, u64::MAX) {
            if to_us - from_us >= left_us {
                return from_us + left_us;
            }
            left_us -= to_us - from_us;
        }
        u64::MAX
    }
}

/// The times in which nodes had slow clocks.
struct Drifts(BTreeMap<u64, Spans>);

impl Drifts {
    const MOST_PPM: u64 = clock_drift::MOST_PPM.unsigned_abs();
    /// The drift starts shortly after the fault.
    const LEAD_US: u64 = 1_000_000;

    fn of(run: &Evidence) -> Self {
        let mut windows: Vec<_> = run.windows.iter().filter(|w| w.fault == clock_drift::NAME).collect();
        windows.sort_by_key(|window| window.begin_us);
        let mut spans: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
        for window in windows {
            for node in &window.nodes {
                let spans = spans.entry(*node).or_default();
                // After healing, the clock keeps its difference at first.
                let left_us = spans.last().map_or(0, |(_, back_us)| back_us.saturating_sub(window.begin_us));
                let wrong_us = window.healed_us - window.begin_us + Self::LEAD_US;
                spans.push((window.begin_us, window.healed_us + wrong_us + left_us));
            }
        }
        Drifts(spans.into_iter().map(|(node, spans)| (node, Spans::new(spans))).collect())
    }

    /// Whether a slow clock may have measured this invocation.
    fn may_have_measured(&self, entry: &Entry) -> bool {
        let host = entry.outcome().and_then(|outcome| outcome.host);
        let Some(end_us) = entry.end_us() else { return !self.0.is_empty() };
        let Some(host) = host else { return !self.0.is_empty() };
        self.0.get(&host).is_some_and(|spans| spans.touch(entry.begin_us, end_us))
    }
}

fn instance_time(run: &Evidence, finding: &mut Finding) {
    let ended = run.final_state.instances.iter().filter(|instance| instance.ended_at.is_some()).count();
    if ended >= ENDED_LISTED_MAX {
        finding.untested.push(format!("instance time: more than {ENDED_LISTED_MAX} instances have ended"));
        return;
    }
    let mut ran: BTreeMap<&str, i64> = BTreeMap::new();
    let mut alive: Vec<&str> = Vec::new();
    for instance in &run.final_state.instances {
        let Some(ended_at) = &instance.ended_at else {
            alive.push(&instance.function);
            continue;
        };
        let Some(span) = millis(ended_at).zip(millis(&instance.launched_at)) else {
            finding.violate(format!("{} has invalid times", instance.id));
            continue;
        };
        *ran.entry(&instance.function).or_default() += span.0 - span.1;
    }
    for (function, ran_ms) in ran {
        finding.examined += 1;
        let rows = run.final_state.usage.iter().filter(|row| row.function == function);
        let charged: i64 =
            rows.map(|row| i64::try_from(row.instance_ms + row.sleep_ms).unwrap_or(i64::MAX)).sum();
        // The charge of a running instance depends on the time of the report, which is unknown here.
        let wrong = if alive.contains(&function) { charged < ran_ms } else { charged != ran_ms };
        if wrong {
            finding.violate(format!("{function}: instances ran {ran_ms} ms, but {charged} ms are charged"));
        }
    }
}

fn millis(time: &str) -> Option<i64> {
    time.parse::<jiff::Timestamp>().ok().map(jiff::Timestamp::as_millisecond)
}

#[cfg(test)]
mod tests {
    use muster_api::Usage as Row;

    use super::super::super::evidence::Window;
    use super::super::super::evidence::tests::*;
    use super::super::super::op::Outcome;
    use super::*;

    fn row(function: &str, invocations: u64, instance_ms: u64) -> Row {
        let account = "user-a".to_owned();
        let function = function.to_owned();
        Row { account, function, invocations, instance_ms, ..Row::default() }
    }

    fn cut(node: u64, begin_ms: u64, end_ms: u64) -> Window {
        Window { fault: power_cut::NAME.into(), ..window(&[node], begin_ms, end_ms) }
    }

    fn on(host: u64) -> Outcome {
        Outcome { host: Some(host), ..done() }
    }

    #[test]
    fn the_ledger_count_must_match_the_outcomes() {
        let refused = || Outcome::new(Verdict::Refused).status(503);
        for (name, function, outcomes, counted, good) in [
            ("each once", "acknowledged", vec![on(1), on(1)], 2, true),
            ("one lost", "acknowledged", vec![on(1), on(1)], 1, false),
            ("one doubled", "acknowledged", vec![on(1), on(1)], 3, false),
            ("in doubt and counted", "replicated", vec![on(1), unknown()], 2, true),
            ("in doubt and not counted", "replicated", vec![on(1), unknown()], 1, true),
            ("refused and counted", "acknowledged", vec![on(1), refused()], 2, false),
            ("lost though its node has run on", "interval", vec![on(2), on(2)], 1, false),
            ("lost by a kill", "interval", vec![on(2), on(3)], 1, false),
            ("lost by a power cut", "interval", vec![on(2), on(1)], 1, true),
            ("durable in a power cut", "acknowledged", vec![on(2), on(1)], 1, false),
            ("no invocation", "acknowledged", vec![], 1, false),
        ] {
            let mut run = evidence();
            run.windows.extend([cut(1, 150, 300), window(&[3], 150, 300)]);
            for outcome in outcomes {
                push(&mut run, 100, Some((110, outcome)), invoke(function, "user-a"));
            }
            run.final_state.usage = vec![row(function, counted, 0)];
            assert_eq!(Usage.check(&run).holds(), good, "{name}");
        }
    }

    #[test]
    fn a_destroyed_store_loses_only_its_own_recent_records() {
        for (function, host, destroyed_ms, may_be_lost) in [
            ("acknowledged", 1, 200, true),
            ("replicated", 1, 200, false),
            ("acknowledged", 2, 200, false),
            ("acknowledged", 1, 7_000, false),
        ] {
            let mut run = evidence();
            run.windows.push(Window { fault: "store-wiped".into(), ..window(&[1], destroyed_ms, 9_000) });
            push(&mut run, 100, Some((110, on(host))), invoke(function, "user-a"));
            assert_eq!(Usage.check(&run).holds(), may_be_lost, "{function} on {host}, {destroyed_ms} ms");
        }
    }

    #[test]
    fn refused_invocations_are_no_fact_unless_they_are_charged() {
        for (counted, facts, good) in [(0, 0, true), (1, 1, false)] {
            let mut run = evidence();
            let refused = Outcome::new(Verdict::Refused).status(401);
            push(&mut run, 100, Some((110, refused)), invoke("acknowledged", "user-a"));
            run.final_state.usage = vec![row("acknowledged", counted, 0)];
            let finding = Usage.check(&run);
            assert_eq!((finding.examined, finding.holds()), (facts, good), "{counted}");
        }
    }

    #[test]
    fn machine_stalls_extend_the_time_in_which_usage_may_be_lost() {
        for (name, stalls, good) in [
            ("it did not", vec![], false),
            ("until the end", vec![(0, 1_000)], false),
            ("for too short", vec![(2_000, 2_500)], false),
            ("for long enough", vec![(1_500, 4_000)], true),
            ("twice", vec![(1_500, 2_500), (3_000, 4_200)], true),
            ("after the power cut", vec![(4_200, 9_000)], false),
        ] {
            let mut run = evidence();
            run.windows.push(cut(1, 4_100, 9_000));
            run.stalls = stalls.into_iter().map(|(from, to)| (from * 1_000, to * 1_000)).collect();
            push(&mut run, 100, Some((1_100, on(1))), invoke("interval", "user-a"));
            run.final_state.usage = vec![row("interval", 0, 0)];
            assert_eq!(Usage.check(&run).holds(), good, "{name}");
        }
    }

    #[test]
    fn busy_time_must_cover_acknowledged_work() {
        let drift = |nodes: &[u64], begin_ms, end_ms| Window {
            fault: clock_drift::NAME.into(),
            ..window(nodes, begin_ms, end_ms)
        };
        for (name, drifts, busy_ms, good) in [
            ("by a right clock", vec![], 49_999, true),
            ("too little", vec![], 49_998, false),
            ("by one that loses a fiftieth", vec![drift(&[1], 0, 60_000)], 48_999, true),
            ("by less than that", vec![drift(&[1], 0, 60_000)], 48_998, false),
            ("by another node's", vec![drift(&[2], 0, 60_000)], 48_999, false),
            ("by one that comes back", vec![drift(&[1], 50_000, 80_000)], 48_999, true),
            ("from two drifts", vec![drift(&[1], 0, 30_000), drift(&[1], 40_000, 60_000)], 48_999, true),
            ("by one that is right again", vec![drift(&[1], 0, 30_000)], 48_999, false),
        ] {
            let mut run = evidence();
            let op = Op::Invoke {
                function: "acknowledged".into(),
                caller: "user-a".into(),
                work_ms: 50_000,
                mode: super::super::super::op::Mode::Answer,
            };
            push(&mut run, 100_000, Some((150_000, on(1))), op);
            run.windows.extend(drifts);
            run.final_state.usage = vec![Row { busy_ms, ..row("acknowledged", 1, 0) }];
            assert_eq!(Usage.check(&run).holds(), good, "{name}");
        }
    }

    #[test]
    fn charged_time_is_run_time() {
        let instance = |ended_at: Option<&str>| -> muster_api::Instance {
            let row = serde_json::json!({
                "id": "i-1", "function": "f", "version": 1, "node": 1, "generation": 1, "phase": "stopped",
                "memory_mb": 16, "cause": "minimum", "launched_at": "2026-11-23T00:00:00Z", "ended_at": ended_at,
            });
            serde_json::from_value(row).unwrap()
        };
        let ended = || instance(Some("2026-11-23T00:00:01.5Z"));
        for (instances, charged, good) in [
            (vec![ended()], 1_500, true),
            (vec![ended()], 1_499, false),
            (vec![ended()], 1_501, false),
            (vec![ended(), ended()], 3_000, true),
            (vec![ended(), instance(None)], 9_000, true),
            (vec![ended(), instance(None)], 1_499, false),
        ] {
            let mut run = evidence();
            run.final_state.instances = instances;
            run.final_state.usage = vec![row("f", 0, charged)];
            assert_eq!(Usage.check(&run).holds(), good, "{charged}");
        }
    }
}
