//! Whether the cluster works, and what is wrong with it.

use serde::{Deserialize, Serialize};

use crate::Cluster;

impl Cluster {
    /// The cluster is then healthy unless one of the problems is failing.
    pub fn set_problems(&mut self, mut problems: Vec<ClusterProblem>) {
        problems.sort_by_key(|problem| (!problem.failing, problem.node));
        self.healthy = Some(problems.iter().all(|problem| !problem.failing));
        self.problems = problems;
    }

    /// The problems that neither the quorum nor the members' conditions show.
    pub fn further_problems(&self) -> impl Iterator<Item = &ClusterProblem> {
        let shown = [ClusterProblem::NO_QUORUM, ClusterProblem::NODE_SILENT, ClusterProblem::NODE_DOWN];
        self.problems.iter().filter(move |problem| !shown.contains(&problem.code.as_str()))
    }

    /// For people: "a, b, c; the loss of one zone is tolerated". `None` without zones.
    pub fn zone_summary(&self) -> Option<String> {
        let verdict = if self.zone_loss_tolerated? { "tolerated" } else { "not tolerated" };
        let names: Vec<&str> = self.zones.keys().map(String::as_str).collect();
        Some(format!("{}; the loss of one zone is {verdict}", names.join(", ")))
    }

    /// Whether the cluster works. A node that does not report it is judged by its quorum.
    pub fn is_healthy(&self) -> bool {
        self.healthy.unwrap_or_else(|| self.has_quorum())
    }
}

/// Something that is wrong with the cluster, a node, a function or an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ClusterProblem {
    /// A stable name in snake case, such as `disk_full`. Later releases may add others.
    pub code: String,
    /// The node that has the problem. Absent if it concerns no single node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The function that has the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// The account that is notified of the problem. Absent if the admins are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Distinguishes problems that agree in the fields above: a volume's id, a host name, a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    /// Whether it makes the cluster unhealthy. Otherwise it is a warning, and the cluster works around it.
    pub failing: bool,
    /// For people. It names the subject, and says what to do.
    pub message: String,
}

impl ClusterProblem {
    /// The code with which a node says that it cannot serve, although the other nodes may.
    pub const NOT_READY: &str = "not_ready";
    /// The codes of problems that the fields of [`Cluster`] show too.
    pub const NO_QUORUM: &str = "no_quorum";
    pub const NODE_SILENT: &str = "node_silent";
    pub const NODE_DOWN: &str = "node_down";

    /// A problem that makes the cluster unhealthy.
    pub fn failure(code: &str, node: Option<u64>, message: impl Into<String>) -> Self {
        ClusterProblem {
            code: code.to_owned(),
            node,
            function: None,
            account: None,
            about: None,
            failing: true,
            message: message.into(),
        }
    }

    /// A problem that the cluster works around.
    pub fn warning(code: &str, node: Option<u64>, message: impl Into<String>) -> Self {
        ClusterProblem { failing: false, ..Self::failure(code, node, message) }
    }

    /// Makes it a problem of a function, of which `owner` is notified.
    #[must_use]
    pub fn of_function(self, function: impl ToString, owner: impl ToString) -> Self {
        ClusterProblem { function: Some(function.to_string()), ..self.of_account(owner) }
    }

    /// Makes it a problem of which `account` is notified.
    #[must_use]
    pub fn of_account(self, account: impl ToString) -> Self {
        ClusterProblem { account: Some(account.to_string()), ..self }
    }

    /// Sets the field `about`.
    #[must_use]
    pub fn about(self, about: impl ToString) -> Self {
        ClusterProblem { about: Some(about.to_string()), ..self }
    }
}
