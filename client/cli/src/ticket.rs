//! A deployment takes a ticket before it builds, so that the cluster refuses it if a later one was faster.

use muster_client::api::DryRun;
use muster_client::{Client, Error};

use super::failure::{ErrorContext, Failure};
use super::output::note;

/// How often one request waits for the caller's limit of changes per minute.
const WAITS_MAX: usize = 2;

pub(super) struct Ticket {
    /// Sends the ticket with each change.
    pub(super) client: Client,
    /// False below cluster version 9, which has no tickets.
    pub(super) is_checked: bool,
    account: Option<String>,
}

impl Ticket {
    /// `force`: whether what has unfinished invocations may be deleted.
    pub(super) async fn take(client: &Client, force: bool) -> Result<Ticket, Failure> {
        let issued = match patiently(|| client.take_ticket()).await {
            // An account that may not deploy gets a more exact reason from the attempt.
            Err(error) if matches!(error.status(), Some(403 | 404)) => None,
            issued => Some(issued.doing("begin the deployment")?),
        };
        let id = issued.as_ref().and_then(|issued| issued.id);
        let client = id.map_or_else(|| client.clone(), |id| client.clone().with_ticket(id, force));
        Ok(Ticket { client, is_checked: id.is_some(), account: issued.map(|issued| issued.account) })
    }

    /// The caller's account. `None` if it may not deploy, or if the node is too old to say.
    pub(super) async fn account(&self) -> Result<Option<String>, Failure> {
        if self.account.is_some() {
            return Ok(self.account.clone());
        }
        match self.client.dry_run(&DryRun::default()).await {
            Err(error) if matches!(error.status(), Some(403 | 404)) => Ok(None),
            result => Ok(Some(result.doing("look up your account")?.account)),
        }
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
