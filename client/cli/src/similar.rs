//! "Did you mean …": finds the function or account that was probably meant.

use muster_client::Client;
use muster_client::api::{ErrorCode, Problem};
pub(super) use muster_project::similar::closest;

/// The similar name of an existing function or account, after a node answered that there is none with the given name.
pub(super) async fn of_missing(client: &Client, problem: &Problem) -> Option<String> {
    // Best effort: there is no suggestion without permission to list the names.
    let (wanted, names): (_, Vec<String>) = match problem.code {
        ErrorCode::NoFunction => (
            problem.subject.function.as_ref()?,
            client.functions().await.ok()?.into_iter().map(|function| function.name).collect(),
        ),
        ErrorCode::NoAccount => (
            problem.subject.account.as_ref()?,
            client.accounts().await.ok()?.into_iter().map(|account| account.name).collect(),
        ),
        _ => return None,
    };
    closest(wanted, names.iter().map(String::as_str)).map(str::to_owned).filter(|meant| meant != wanted)
}
