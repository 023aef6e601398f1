use serde::{Deserialize, Serialize};

/// Something that happened in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ClusterEvent {
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub time: String,
    /// `problem` (its beginning), `resolved` (its end), `failure`, `deployment` or `node`. Later releases may add others.
    pub kind: String,
    /// The code of the problem, or a name such as `instance_failed`, `function.put` or `node.down`.
    pub code: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// For people.
    pub message: String,
    /// How often a failure with this code happened to the function within ten minutes. The other fields describe the first.
    pub count: u32,
}

impl ClusterEvent {
    /// The message, with the number of repetitions.
    pub fn text(&self) -> String {
        match self.count {
            ..2 => self.message.clone(),
            count => format!("{} (and {} more within ten minutes)", self.message, count - 1),
        }
    }
}
