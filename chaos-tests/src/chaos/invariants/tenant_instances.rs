//! A tenant never has two instances: the cluster lists at most one, and once a process has shown a sign of life, no earlier one of
//! that tenant shows another. No instance responds for two tenants.

use std::collections::BTreeMap;

use super::super::evidence::Evidence;
use super::super::tenants::history::{Response, TenantHistory};
use super::volume_writers::check_succession;
use super::{Finding, Invariant};

const LISTINGS_MIN: u64 = 10;

pub(super) struct TenantInstances;

impl Invariant for TenantInstances {
    fn name(&self) -> &'static str {
        "tenant instances"
    }

    fn statement(&self) -> &'static str {
        "no tenant has two instances at the same time, and no instance serves two tenants"
    }

    fn check(&self, run: &Evidence) -> Finding {
        run.final_state.tenants.as_ref().map(judge).unwrap_or_default()
    }

    fn judges_cut_short(&self) -> bool {
        true
    }
}

pub(super) fn judge(history: &TenantHistory) -> Finding {
    let mut finding = Finding::needing(LISTINGS_MIN);
    finding.examined = history.listings;
    for (tenant, instances) in &history.crowded {
        finding.violate(format!("{tenant} had the instances {instances:?} at the same time"));
    }
    for writers in history.writers.values() {
        check_succession(writers, &mut finding);
    }
    let mut first_tenants = BTreeMap::new();
    for Response { tenant, instance, .. } in &history.responses {
        let first = *first_tenants.entry(instance).or_insert(tenant);
        if first != tenant {
            finding.violate(format!("{instance} has served the tenants {first} and {tenant}"));
        }
    }
    finding.notes.push(format!("{} instances have responded", first_tenants.len()));
    finding
}

#[cfg(test)]
mod tests {
    use super::super::super::tenants::history::tests::{history, wrote};
    use super::*;

    #[test]
    fn a_tenant_has_one_instance_and_an_instance_one_tenant() {
        for (case, listed, writers, second_instance, holds) in [
            ("one each", [("a", "i-0"), ("b", "i-1")], "i-0 i-2", "i-1", true),
            ("two are listed", [("a", "i-0"), ("a", "i-1")], "i-0 i-2", "i-1", false),
            ("a replaced one still runs", [("a", "i-0"), ("b", "i-1")], "i-0 i-2 i-0", "i-1", false),
            ("one serves both", [("a", "i-0"), ("b", "i-1")], "i-0 i-2", "i-0", false),
        ] {
            let second = Response { instance: second_instance.to_owned(), ..wrote(6, 20) };
            let mut history = history(vec![wrote(5, 10), second]);
            history.add_listing(listed.into_iter().map(|(tenant, id)| (tenant.to_owned(), id.to_owned())));
            history.writers.insert("a".to_owned(), writers.split(' ').map(str::to_owned).collect());
            let finding = judge(&history);
            assert_eq!(finding.holds(), holds, "{case}: {:?}", finding.violations);
            assert!(!finding.saw_enough(), "one listing proves too little");
        }
    }
}
