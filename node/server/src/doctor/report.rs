//! The results of the checks, and how they are printed.

use std::fmt;

use muster_engine::Finding;

/// The width of the columns with the verdict and the topic.
const INDENT: usize = 15;

#[derive(Debug)]
pub(super) enum Outcome {
    Passed(String),
    /// Says why it could not be checked.
    Skipped(String),
    /// The node works, but not as well as it should.
    Warning(Finding),
    /// The node cannot work.
    Failure(Finding),
}

#[derive(Debug, Default)]
pub(super) struct Report(Vec<(&'static str, Outcome)>);

impl Outcome {
    pub(super) fn warning(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::finding(false, problem, remedy)
    }

    pub(super) fn failure(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::finding(true, problem, remedy)
    }

    pub(super) fn finding(is_fatal: bool, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        let finding = Finding { problem: problem.into(), remedy: remedy.into() };
        if is_fatal { Outcome::Failure(finding) } else { Outcome::Warning(finding) }
    }
}

impl Report {
    pub(super) fn add(&mut self, topic: &'static str, outcomes: Vec<Outcome>) {
        self.0.extend(outcomes.into_iter().map(|outcome| (topic, outcome)));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.0.iter().any(|(_, outcome)| matches!(outcome, Outcome::Failure(_)))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with_remedy =
            |Finding { problem, remedy }: &Finding| format!("{}\nRemedy: {remedy}", problem.trim_end());
        for (index, (topic, outcome)) in self.0.iter().enumerate() {
            let (verdict, text) = match outcome {
                Outcome::Passed(text) => ("ok", text.clone()),
                Outcome::Skipped(why) => ("skip", why.clone()),
                Outcome::Warning(finding) => ("WARN", with_remedy(finding)),
                Outcome::Failure(finding) => ("FAIL", with_remedy(finding)),
            };
            let text = text.replace('\n', &format!("\n{:INDENT$}", ""));
            write!(f, "{}{verdict:<5} {topic:<8} {text}", if index == 0 { "" } else { "\n" })?;
        }
        Ok(())
    }
}
