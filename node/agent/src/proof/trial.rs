//! The result of trying one offer. It travels to `muster-node doctor` as JSON.

use muster_api::ClusterProblem;
use muster_core::health::Offer;
use muster_core::ids::NodeId;
use muster_engine::{EngineError, Finding};
use serde::{Deserialize, Serialize};

/// The most characters of a reason. It may quote the output of one of the host's programs.
const REASON_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub offer: Offer,
    /// What works, what is used instead, or why it fails.
    pub text: String,
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Proven,
    /// It cannot be tried now, for a reason that is a problem of its own or will pass.
    Postponed,
    /// Something less works in its place. There is no remedy if that is usual for such a node.
    Fallback {
        remedy: Option<String>,
    },
    Failed {
        remedy: String,
    },
}

impl Trial {
    pub fn new(offer: Offer, verdict: Verdict, text: impl Into<String>) -> Trial {
        Trial { offer, text: text.into(), verdict }
    }

    pub fn failed(offer: Offer, reason: impl ToString, remedy: impl Into<String>) -> Trial {
        let reason: String = reason.to_string().trim().chars().take(REASON_MAX).collect();
        Trial::new(offer, Verdict::Failed { remedy: remedy.into() }, reason.replace('\n', " "))
    }

    /// For an engine that does not start, or starts no instance. `reason` is used unless the engine knows better.
    pub(super) fn of_engine(error: Option<&EngineError>, reason: String) -> Trial {
        let unknown = || Finding::new(reason, "Remove the cause, or set another `engine.kind`");
        let Finding { problem, remedy } = error.and_then(EngineError::finding).unwrap_or_else(unknown);
        Trial::failed(Offer::Engine, problem, remedy)
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.verdict, Verdict::Failed { .. })
    }

    pub(super) fn is_usable(&self) -> bool {
        matches!(self.verdict, Verdict::Proven | Verdict::Fallback { .. })
    }

    /// `None` unless it has failed.
    pub(super) fn problem(&self, node: NodeId) -> Option<ClusterProblem> {
        let Verdict::Failed { remedy } = &self.verdict else { return None };
        let harm = match self.offer {
            Offer::Engine => "cannot start instances",
            Offer::Volumes => "cannot provide volumes",
            Offer::SharedVolumes => "cannot provide shared volumes",
            Offer::SleepStorage => "cannot page out sleeping instances",
        };
        let message = format!("node {node} {harm}: {}. {remedy}", self.text);
        Some(ClusterProblem::warning(self.offer.code(), Some(node.0), message))
    }

    pub(super) fn log(&self) {
        let Trial { offer, text, verdict } = self;
        match verdict {
            Verdict::Failed { remedy } => tracing::error!(problem = offer.code(), "{text}. {remedy}"),
            // The node logs the limitations of its engines when it registers.
            Verdict::Fallback { .. } if *offer == Offer::Engine => {}
            Verdict::Fallback { remedy: Some(remedy) } => tracing::warn!("{text}. {remedy}"),
            Verdict::Proven | Verdict::Postponed | Verdict::Fallback { remedy: None } => {
                tracing::info!("{text}")
            }
        }
    }
}
