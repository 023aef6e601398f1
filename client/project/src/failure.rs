//! Why a project cannot be read or built.

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The user's files or arguments are wrong.
    #[error("{0}")]
    Usage(String),
    /// A tool or this machine has failed.
    #[error("{0}")]
    Failed(String),
    /// An installer has refused a dependency because of the interpreter. The number is the minor version that it asks for.
    #[error("{1}: a dependency may need Python 3.{0} or later")]
    PythonTooOld(u64, String),
}

impl Failure {
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Failure::Failed(message.into())
    }
}
