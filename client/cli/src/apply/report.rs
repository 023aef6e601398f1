//! The output of a run.

use std::collections::BTreeSet;

use serde::Serialize;

use super::diff::{Action, Difference};
use super::steps::{Kind, Step};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{note, printable};

#[derive(Serialize)]
struct Report<'a> {
    dry_run: bool,
    changes: Vec<Difference>,
    /// The number of files that change nothing.
    unchanged: usize,
    /// What was set outside the files, and stays.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unmanaged: Vec<&'a String>,
}

pub(super) fn show(context: &Context, steps: &[Step], dry_run: bool) -> Result<(), Failure> {
    steps.iter().filter_map(|step| step.kept.as_deref()).collect::<BTreeSet<_>>().into_iter().for_each(note);
    // Prices that hold already do not begin now.
    let noted = steps.iter().filter(|step| step.kind != Kind::Plan || step.has_effect());
    noted.filter_map(|step| step.note.as_deref()).for_each(note);
    let changes = steps.iter().filter_map(|step| {
        let (before, after) = step.views.as_ref()?;
        Some(Difference::new(step, before.as_ref(), after.as_ref()))
    });
    let report = Report {
        dry_run,
        changes: changes.collect(),
        unchanged: steps.iter().filter(|step| step.file.is_some() && !step.has_effect()).count(),
        unmanaged: steps.iter().flat_map(|step| &step.unmanaged).collect(),
    };
    match context.output.show(&report, || report.text()) {
        // A closed output must not turn the command into a success that has changed nothing.
        Err(Failure::PipeClosed) => Ok(()),
        shown => shown,
    }
}

impl Report<'_> {
    fn text(&self) -> String {
        let count = |action| self.changes.iter().filter(|change| change.action == action).count();
        let summary = if self.changes.is_empty() && self.unmanaged.is_empty() {
            "no changes".to_owned()
        } else {
            format!(
                "{} to create, {} to update, {} to delete",
                count(Action::Create),
                count(Action::Update),
                count(Action::Delete)
            )
        };
        let unmanaged = self.unmanaged.iter().map(|line| printable(&format!("! {line}\n")));
        let lines: String = self.changes.iter().map(Difference::text).chain(unmanaged).collect();
        format!("{lines}{summary}, {} unchanged", self.unchanged)
    }
}
