//! The leader sends the [notifications](muster_core::notifications) that are due.

mod body;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use muster_core::Command as Any;
use muster_core::ids::AccountName;
use muster_core::notifications::{Command, Message};
use muster_net::tasks::{Next, while_leader};
use muster_outbound::redact;
use tokio::task::JoinSet;

use super::Calls;
use super::webhook::{post, refusal, signed};

/// Slack accepts one message a second at each URL.
const SEND_EVERY: Duration = Duration::from_secs(1);
const SENT_AT_ONCE_MAX: usize = 64;

impl Calls {
    /// Never returns. A receiver that hangs delays only its own account.
    pub(crate) async fn send_notifications(self) {
        let mut sending = JoinSet::new();
        let mut busy = BTreeSet::new();
        while_leader(self.consensus.clone(), Next::After(SEND_EVERY), async move || {
            while let Some(sent) = sending.try_join_next() {
                busy.remove(&sent.expect("sending does not panic"));
            }
            let state = self.consensus.cluster_state();
            let now = self.consensus.now();
            let idle =
                state.notifications.iter().filter(|(account, _)| !state.paused && !busy.contains(*account));
            let mut due: Vec<_> =
                idle.filter_map(|(account, channel)| Some((account, channel, channel.due(now)?))).collect();
            due.sort_by_key(|(_, channel, _)| channel.failure.as_ref().map(|failure| failure.at));
            for (account, channel, message) in due.into_iter().take(SENT_AT_ONCE_MAX - busy.len()) {
                busy.insert(account.clone());
                sending.spawn(self.clone().notify(account.clone(), channel.url.clone(), message));
            }
            Next::After(SEND_EVERY)
        })
        .await;
    }

    async fn notify(
        self,
        account: AccountName,
        url: String,
        Message { number, topics }: Message,
    ) -> AccountName {
        let topics = body::fitting(&url, &topics);
        let outcome = match self.post_notification(&account, &url, body::body(&url, &account, &topics)).await
        {
            Ok(()) => {
                let counts = topics.into_iter().map(|(topic, tally)| (topic, tally.count)).collect();
                Command::Confirm { account: account.clone(), number, counts }
            }
            Err(problem) => {
                let problem = redact::tokens(&problem);
                tracing::warn!(%account, problem, "a notification could not be sent and will be retried");
                Command::Fail { account: account.clone(), number, problem }
            }
        };
        self.commit_notification(outcome).await;
        account
    }

    async fn post_notification(&self, account: &AccountName, url: &str, body: Bytes) -> Result<(), String> {
        let secret = self.webhook_secret(account).await.map_err(|error| error.to_string())?;
        let mut headers = signed(&self.new_id().to_string(), &body, std::iter::once(secret));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let status = post(url, headers, body, &self.egress()).await?.status();
        if status.is_success() { Ok(()) } else { Err(refusal(url, status)) }
    }

    async fn commit_notification(&self, command: Command) {
        if let Err(error) = self.consensus.propose(Any::Notifications(command)).await {
            tracing::debug!(%error, "notifications are postponed until the cluster has a quorum");
        }
    }
}
