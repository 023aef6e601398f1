//! Errors with their codes.
//!
//! [`Error::Problem`] has no room for a code. So the transport leaves each whole document with the enclosing call of
//! [`detailed`], which picks the one that belongs to the returned error.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::{error, fmt, iter};

use muster_api::{ErrorCode, Problem, ProblemDetails};

use crate::transport::NODES_MAX;
use crate::{Error, uncoded};

tokio::task_local! {
    /// The latest documents, newest first. A request returns one of its last round through the nodes.
    static RECEIVED: RefCell<VecDeque<ProblemDetails>>;
}

/// An error with all that the node said about it. `?` converts it to an [`Error`].
#[derive(Debug)]
#[non_exhaustive]
pub struct DetailedError<E = Error> {
    pub error: E,
    /// Set if the error, or one of its sources, is an [`Error::Problem`].
    pub problem: Option<Box<ProblemDetails>>,
}

/// Runs a request, or a future that makes several, and adds the code to its error.
///
/// ```no_run
/// # async fn example(client: muster_client::Client) -> Result<(), muster_client::Error> {
/// use muster_client::{api::ErrorCode, detailed};
///
/// match detailed(client.function("alpha")).await {
///     Err(error) if error.code() == Some(ErrorCode::NoFunction) => println!("not deployed"),
///     found => println!("version {}", found?.version),
/// }
/// # Ok(())
/// # }
/// ```
///
/// A code that this release does not know becomes the [general](ErrorCode::general) one of its status. If a node sends
/// no code, the closest one is inferred. So it is for requests of a spawned task, which needs a call of its own.
pub async fn detailed<T, E: error::Error + 'static>(
    requests: impl Future<Output = Result<T, E>>,
) -> Result<T, DetailedError<E>> {
    let run = async {
        requests.await.map_err(|error| DetailedError { problem: details_of(&error).map(Box::new), error })
    };
    let result = RECEIVED.scope(RefCell::default(), run).await;
    if let Err(DetailedError { problem: Some(problem), .. }) = &result {
        // For an enclosing call.
        record(problem);
    }
    result
}

impl<E> DetailedError<E> {
    /// `None` if Muster did not return a problem document, for example because no node was reachable.
    pub fn code(&self) -> Option<ErrorCode> {
        self.problem.as_ref().map(|problem| problem.code)
    }
}

impl From<DetailedError> for Error {
    fn from(detailed: DetailedError) -> Self {
        detailed.error
    }
}

impl<E: fmt::Display> fmt::Display for DetailedError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<E: error::Error> error::Error for DetailedError<E> {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        self.error.source()
    }
}

/// Has no effect outside of [`detailed`].
pub(crate) fn record(problem: &ProblemDetails) {
    let _is_outside = RECEIVED.try_with(|received| {
        let mut received = received.borrow_mut();
        received.push_front(problem.clone());
        received.truncate(NODES_MAX);
    });
}

fn details_of(error: &(dyn error::Error + 'static)) -> Option<ProblemDetails> {
    let problem = iter::successors(Some(error), |error| error.source()).find_map(|cause| {
        let nested = cause.downcast_ref::<DetailedError>().map(|detailed| &detailed.error);
        cause.downcast_ref::<Error>().or(nested)?.problem()
    })?;
    let mut received = RECEIVED.with(RefCell::take).into_iter();
    let found = received.find(|details| Problem::from(details.clone()) == *problem);
    Some(found.unwrap_or_else(|| uncoded::infer(problem.clone())))
}
