use std::fmt::Display;
use std::io;
use std::path::PathBuf;

/// Why something could not be done with a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {operation}")]
    Io { operation: String, source: io::Error },
    /// The request does not fit this machine or the cluster that exists.
    #[error("{0}")]
    Refused(String),
    #[error("node {node} {problem}; this is the end of {}:\n{log_tail}", .log.display())]
    Node { node: u64, problem: String, log: PathBuf, log_tail: String },
    #[error("{command} failed: {output}")]
    Docker { command: String, output: String },
}

impl Error {
    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Error::Refused(message.into())
    }
}

/// Names the operation that an IO error ended.
pub(crate) trait IoContext<T> {
    fn during(self, operation: impl Display) -> Result<T, Error>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn during(self, operation: impl Display) -> Result<T, Error> {
        self.map_err(|error| Error::Io { operation: operation.to_string(), source: error })
    }
}
