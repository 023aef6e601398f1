//! A replicated volume keeps what a client has seen: a read has every row of its tenant that was acknowledged, or was in another
//! read's response, before it was sent. After the last fault, every tenant can be read.

use std::collections::BTreeMap;

use super::super::evidence::Evidence;
use super::super::tenants::history::{Content, TenantHistory, owner};
use super::{Finding, Invariant};

const ROWS_MIN: u64 = 20;

pub(super) struct TenantRows;

impl Invariant for TenantRows {
    fn name(&self) -> &'static str {
        "tenant rows"
    }

    fn statement(&self) -> &'static str {
        "a replicated volume keeps every row that a client has seen"
    }

    fn check(&self, run: &Evidence) -> Finding {
        run.final_state.tenants.as_ref().map(judge).unwrap_or_default()
    }

    fn judges_cut_short(&self) -> bool {
        true
    }
}

pub(super) fn judge(history: &TenantHistory) -> Finding {
    let mut finding = Finding::needing(ROWS_MIN);
    let seen = first_seen_us(history);
    finding.examined = seen.len() as u64;
    for why in &history.unread {
        finding.violate(format!("after the last fault: {why}"));
    }
    for (read, files) in history.reads() {
        for (row, seen_us) in &seen {
            if owner(*row) == read.tenant && *seen_us < read.sent_us && !files.intact.contains(row) {
                finding.violate(format!(
                    "tenant {} lacks row {row} on node {} at {} ms, which a client saw at {} ms",
                    read.tenant,
                    read.host,
                    read.sent_us / 1_000,
                    seen_us / 1_000
                ));
            }
        }
    }
    finding
}

/// By row: when a response first showed that it exists.
fn first_seen_us(history: &TenantHistory) -> BTreeMap<u64, u64> {
    let mut seen: BTreeMap<u64, u64> = BTreeMap::new();
    for response in &history.responses {
        let see = |row: &u64| {
            let seen_us = seen.entry(*row).or_insert(u64::MAX);
            *seen_us = response.received_us.min(*seen_us);
        };
        match &response.content {
            Content::Wrote(row) => std::iter::once(row).for_each(see),
            Content::Read(files) => files.intact.iter().for_each(see),
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::super::super::tenants::history::tests::{history, read, wrote};
    use super::*;

    #[test]
    fn a_row_that_a_client_has_seen_stays() {
        for (case, responses, holds) in [
            ("it is read back", vec![wrote(5, 10), read(0, &[5], 20)], true),
            ("it is lost", vec![wrote(5, 10), read(0, &[], 20)], false),
            ("it returns too late", vec![wrote(5, 10), read(0, &[], 20), read(0, &[5], 30)], false),
            ("the read overlaps with the write", vec![wrote(5, 10), read(0, &[], 10)], true),
            ("it is another tenant's", vec![wrote(5, 10), read(1, &[], 20)], true),
            ("a write without a response stays", vec![read(0, &[5], 10), read(0, &[5], 20)], true),
            ("only a read had shown it", vec![read(0, &[5], 10), read(0, &[], 20)], false),
        ] {
            let finding = judge(&history(responses));
            assert_eq!(finding.holds(), holds, "{case}: {:?}", finding.violations);
            assert!(!finding.saw_enough(), "one row proves too little");
        }
    }

    #[test]
    fn a_tenant_that_cannot_be_read_is_a_violation() {
        let unread = vec!["its volume is stranded".to_owned()];
        assert!(!judge(&TenantHistory { unread, ..TenantHistory::default() }).holds());
    }
}
