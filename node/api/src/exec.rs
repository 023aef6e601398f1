//! Commands that run in an instance of their own.

use serde::{Deserialize, Serialize};

/// The most bytes in [`ExecInput::stdin`].
pub const EXEC_STDIN_MAX: usize = 128 * 1024;

/// `POST /v1/functions/{name}/exec`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecRequest {
    /// The executable and its arguments. No shell reads them.
    pub command: Vec<String>,
    /// The number of a version, or an alias for its version with the largest share. The default is the current version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Runs the command in a terminal, which has its output and its errors in one stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<ExecTerminal>,
    /// Runs the command on the volumes of this existing tenant. If absent, it gets the app's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// The terminal of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecTerminal {
    pub rows: u16,
    pub columns: u16,
    /// The value of `TERM`. If it is empty, `xterm`.
    pub term: String,
}

/// A command that was started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecStarted {
    pub instance: String,
    pub version: u64,
}

/// `POST /v1/functions/{name}/exec/{instance}`. A repeated request neither repeats input nor loses output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecInput {
    /// At most 128 KiB, in Base64. They are accepted as a whole or not at all.
    #[serde(with = "base64")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub stdin: Vec<u8>,
    /// How many bytes of input precede `stdin`.
    pub stdin_offset: u64,
    /// Whether the input ends after `stdin`.
    pub close_stdin: bool,
    /// Asks for output, and confirms what precedes it: 0 at first, and then the last `next_output`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_from: Option<u64>,
    /// The number of a Linux signal to send to the command's process group, from 1 to 31.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<u8>,
    /// Ends the instance, and kills the command if it still runs.
    pub stop: bool,
    /// The new size of the command's terminal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terminal: Option<ExecTerminal>,
}

/// The state of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecOutput {
    /// How many bytes of input were accepted so far.
    pub stdin_offset: u64,
    /// Whether no more input is accepted.
    pub stdin_closed: bool,
    /// The output that follows `output_from`.
    pub chunks: Vec<ExecChunk>,
    /// The `output_from` that confirms these chunks.
    pub next_output: u64,
    /// Set once the command has ended and no further output will come. 127 if it was not found, 126 if it could not be started,
    /// and 128 + n after signal n.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
}

/// A part of a command's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecChunk {
    /// False for standard output.
    pub stderr: bool,
    /// In Base64.
    #[serde(with = "base64")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub data: Vec<u8>,
}

impl ExecChunk {
    pub fn new(stderr: bool, data: Vec<u8>) -> Self {
        ExecChunk { stderr, data }
    }
}

/// What a node sends to the adapter in the instance, as one line per connection. It is not part of the public API.
#[doc(hidden)]
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ExecMessage {
    /// The value of `MUSTER_CONNECTION_TOKEN`.
    pub token: String,
    /// Starts this command, unless it is empty or one was started before.
    pub start: Vec<String>,
    /// Whether the output of that command also goes to the instance's log.
    pub is_logged: bool,
    pub input: ExecInput,
}

impl ExecMessage {
    /// With this variable, the adapter waits for these messages instead of requests, and ends after so many ms without one.
    pub const LEASE_VARIABLE: &str = "MUSTER_EXEC_LEASE_MS";

    pub fn new(start: Vec<String>, input: ExecInput) -> Self {
        ExecMessage { start, input, ..ExecMessage::default() }
    }
}

mod base64 {
    use data_encoding::BASE64;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        let decoded = BASE64.decode(String::deserialize(from)?.as_bytes());
        decoded.map_err(|error| de::Error::custom(format_args!("expected Base64: {error}")))
    }
}
