use serde::{Deserialize, Serialize};

/// A line of an instance's output, or a message from Muster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogLine {
    /// When the host read the line, by the host's clock, in nanoseconds.
    pub time: String,
    /// The node on which the instance runs.
    pub node: u64,
    /// Absent in a message about the node.
    pub instance: Option<String>,
    /// `stdout`, `stderr`, or `muster` for a message from Muster, such as that a node does not respond.
    pub stream: String,
    /// The line without its end. Invalid UTF-8 is replaced by U+FFFD.
    pub text: String,
}

/// The media type of logs: one [`LogLine`] per line.
pub const NDJSON: &str = "application/x-ndjson";
