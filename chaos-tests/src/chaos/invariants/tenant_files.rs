//! A tenant sees only files that were sent to it, with the content that they were sent with.

use super::super::evidence::Evidence;
use super::super::tenants::history::{TENANTS, TenantHistory, owner};
use super::{Finding, Invariant};

pub(super) struct TenantFiles;

impl Invariant for TenantFiles {
    fn name(&self) -> &'static str {
        "tenant files"
    }

    fn statement(&self) -> &'static str {
        "no tenant sees another's file"
    }

    fn check(&self, run: &Evidence) -> Finding {
        run.final_state.tenants.as_ref().map(judge).unwrap_or_default()
    }

    fn judges_cut_short(&self) -> bool {
        true
    }
}

pub(super) fn judge(history: &TenantHistory) -> Finding {
    // The end of a run reads each tenant, so this demands as many reads from the time of the faults.
    let mut finding = Finding::needing(2 * TENANTS);
    for (read, files) in history.reads() {
        let subject = format!("tenant {} at {} ms", read.tenant, read.sent_us / 1_000);
        finding.examined += 1;
        for row in files.intact.iter().filter(|row| owner(**row) != read.tenant) {
            finding.violate(format!("{subject} sees row {row} of tenant {}", owner(*row)));
        }
        for damage in &files.damage {
            finding.violate(format!("{subject}: {damage}"));
        }
    }
    finding
}

#[cfg(test)]
mod tests {
    use super::super::super::tenants::history::tests::{history, read};
    use super::super::super::tenants::history::{Content, Response};
    use super::super::volume_losses::tests::damaged;
    use super::*;

    #[test]
    fn a_tenant_sees_only_its_own_files() {
        for (case, response, holds) in [
            ("none", read(1, &[], 10), true),
            ("its own", read(1, &[6, 11], 10), true),
            ("also another's", read(1, &[6, 7], 10), false),
            ("a damaged one", Response { content: Content::Read(damaged(&[6])), ..read(1, &[], 10) }, false),
        ] {
            let finding = judge(&history(vec![response]));
            assert_eq!(finding.holds(), holds, "{case}: {:?}", finding.violations);
            assert!(!finding.saw_enough(), "one read proves too little");
        }
    }
}
