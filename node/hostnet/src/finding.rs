//! What is wrong with a host, and what its operator can do about it.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub problem: String,
    pub remedy: String,
}

impl Finding {
    pub fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Finding { problem: problem.into(), remedy: remedy.into() }
    }

    /// For a missing protection that keeps instances from a node. It adds the other remedy.
    #[must_use]
    pub fn or_trust(self) -> Self {
        let remedy = format!("{}. If all code is trusted, set `engine.trusted = true` instead", self.remedy);
        Finding { remedy, ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.problem, self.remedy)
    }
}

impl std::error::Error for Finding {}
