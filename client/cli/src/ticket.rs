//! A deployment takes a ticket before it builds, so that the cluster refuses it if a later one was faster.

use muster_client::{Client, Error};

use super::failure::{ErrorContext, Failure};
use super::output::note;

/// How often one request waits for the caller's limit of changes per minute.
const WAITS_MAX: usize = 2;

pub(super) struct Ticket {
    /// Sends the ticket with each change.
    pub(super) client: Client,
    /// The caller's account. `None` if it may not deploy.
    pub(super) account: Option<String>,
}

impl Ticket {
    /// A plan gets none, because it must not stop a deployment that is under way.
    pub(super) async fn unless_plan(client: &Client, is_plan: bool, force: bool) -> Result<Ticket, Failure> {
        if !is_plan {
            return Ticket::take(client, force).await;
        }
        let caller = client.caller().await.doing("look up your account")?;
        Ok(Ticket { client: client.clone(), account: Some(caller.account) })
    }

    /// `force`: whether what has unfinished invocations may be deleted.
    async fn take(client: &Client, force: bool) -> Result<Ticket, Failure> {
        let issued = match patiently(|| client.take_ticket()).await {
            // An account that may not deploy gets a more exact reason from the attempt.
            Err(error) if error.status() == Some(403) => None,
            issued => Some(issued.doing("begin the deployment")?),
        };
        let id = issued.as_ref().and_then(|issued| issued.id);
        let client = id.map_or_else(|| client.clone(), |id| client.clone().with_ticket(id, force));
        Ok(Ticket { client, account: issued.map(|issued| issued.account) })
    }
}

/// Repeats a request after the pause that a limit asks for.
pub(super) async fn patiently<T, F: Future<Output = Result<T, Error>>>(
    request: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 0..WAITS_MAX {
        match request().await {
            Err(Error::Problem { problem, retry_after: Some(wait) }) if problem.status == 429 => {
                note(&format!("waiting {} s: {}", wait.as_secs(), problem.detail));
                tokio::time::sleep(wait).await;
            }
            result => return result,
        }
    }
    request().await
}
