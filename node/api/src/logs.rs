mod cursor;
mod escapes;
mod level;

use serde::{Deserialize, Serialize};

pub use cursor::{LOG_AFTER_MAX, LogCursor, LogId, LogNumbering};
pub use escapes::without_escapes;
pub use level::{LogLevel, LogLevels};

/// A response header. It says that the lines have ids, and that another node can continue if this one ends the response.
pub const LOG_RESUMABLE: &str = "muster-resumable";
/// The largest value of the parameter `tail`.
pub const LOG_TAIL_MAX: usize = 10_000;

/// A line of an instance's output, or a message from Muster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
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
    /// Identifies the line on all nodes. As strings, the ids of one instance and stream sort in the order of their lines.
    /// Absent in a message about the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Marks the last line that `tail` left out of this instance and stream. It has no text. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skipped: bool,
}

/// The media type of logs: one [`LogLine`] per line.
pub const NDJSON: &str = "application/x-ndjson";
