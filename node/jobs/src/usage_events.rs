//! The leader's part of the export of usage: it sends events to the receiver outside of the cluster. See
//! `muster_core::ledger::export`.
//!
//! An event is sent until the receiver has confirmed it, and has the same id each time. So the receiver gets each event at
//! least once, and can recognize repetitions.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use muster_controller::usage_row;
use muster_core::calls::Retry;
use muster_core::ledger::export::{Command, Receiver, SecretHeaders};
use muster_core::ledger::{self, Period, Slice, Sums};
use muster_core::units::Millis;
use muster_core::{ClusterState, Command as Any};
use muster_identity::secrets::Secrets;
use muster_net::tasks::{Next, while_leader};
use muster_outbound::retry_after;
use muster_util::random;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Calls;
use super::webhook::{post, refusal, signed};

/// The most events in one request.
const BATCH_MAX: usize = 500;
/// The longest pause between two checks.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Attempts never end, because an event must not be lost.
const RETRY: Retry = Retry { attempts: u32::MAX, min_wait: Millis(1_000), max_wait: Millis(300_000) };
const EVENT_TYPE: &str = "dev.muster.usage.v1";
/// Without a `charset`, because OpenMeter compares the whole header.
const CONTENT: HeaderValue = HeaderValue::from_static("application/cloudevents-batch+json");
/// Servers commonly refuse longer header lines.
const HEADER_VALUE_MAX: usize = 8_000;

/// Events that are sent together.
struct Batch {
    /// The number of the first event, and of the one after the last.
    first: u64,
    end: u64,
    id: String,
    body: Bytes,
}

/// Failed attempts to send the same events to the same receiver.
#[derive(Default)]
struct ExportRetry {
    of: Option<(Receiver, u64)>,
    count: u32,
    again_at: Option<Instant>,
}

impl Calls {
    /// Never returns.
    pub(crate) async fn send_usage(self, secrets: Secrets) {
        let mut failures = ExportRetry::default();
        let next = Next::ChangeOr(CHECK_EVERY);
        while_leader(self.consensus.clone(), next, async move || {
            if let Some(command) = self.next_export(&mut failures, &secrets).await
                && let Err(error) =
                    self.consensus.propose(Any::Ledger(ledger::Command::Export(command))).await
            {
                tracing::debug!(%error, "the export of usage waits for a quorum");
            }
            next
        })
        .await;
    }

    /// Sends the next events, and returns what is to be committed.
    async fn next_export(&self, failures: &mut ExportRetry, secrets: &Secrets) -> Option<Command> {
        let published = self.consensus.state();
        let export = published.state.ledger.export();
        let receiver = export.receiver()?;
        if published.state.paused {
            return None;
        }
        let of = Some((receiver.clone(), export.next()));
        if failures.of != of {
            *failures = ExportRetry { of, ..ExportRetry::default() };
        }
        if failures.again_at.is_some_and(|at| Instant::now() < at) {
            return None;
        }
        let Some(batch) = batch(&published.state) else {
            return export.is_due(self.consensus.now()).then_some(Command::MakeEvents);
        };
        let Err((problem, asked)) = self.send(receiver, &batch, secrets).await else {
            return Some(Command::Confirm { before: batch.end });
        };
        failures.count += 1;
        let asked = asked.map(|span| Millis(span.as_millis().try_into().unwrap_or(u64::MAX)));
        failures.again_at =
            Some(Instant::now() + RETRY.wait(failures.count, random::id(), asked).to_duration());
        tracing::warn!(
            first = batch.first,
            problem,
            "usage could not be sent to the usage webhook and will be retried"
        );
        (export.problem() != Some(&problem)).then_some(Command::Fail { problem })
    }

    /// An error includes the receiver's `Retry-After`.
    async fn send(
        &self,
        receiver: &Receiver,
        batch: &Batch,
        secrets: &Secrets,
    ) -> Result<(), (String, Option<Duration>)> {
        let mut headers = signed(&batch.id, &batch.body, std::iter::once(receiver.secret));
        if let Some(own) = &receiver.headers {
            if self.consensus.with_state(|state| state.ledger.export().has_lost_secrets) {
                let owner = &own.owner;
                let problem =
                    format!("the account `{owner}` was deleted with its secrets: set the webhook again");
                return Err((problem, None));
            }
            headers.extend(secret_headers(secrets, own).await.map_err(|problem| (problem, None))?);
        }
        headers.insert(CONTENT_TYPE, CONTENT);
        let egress = self.egress();
        let posting = post(&receiver.url, headers, batch.body.clone(), &egress);
        let response = posting.await.map_err(|problem| (problem, None))?;
        match response.status() {
            status if status.is_success() => Ok(()),
            status => Err((refusal(&receiver.url, status), retry_after(response.headers()))),
        }
    }
}

/// The headers with the present values of their secrets. An error never contains a value.
pub async fn secret_headers(secrets: &Secrets, headers: &SecretHeaders) -> Result<HeaderMap, String> {
    let names = headers.secrets.values().cloned().collect();
    let values = secrets.reveal(&headers.owner, &names).await.map_err(|error| error.to_string())?;
    let mut all = HeaderMap::new();
    for (header, secret) in &headers.secrets {
        // `echo` ends the value with a newline.
        let value = HeaderValue::from_bytes(values[secret].reveal().trim_ascii()).ok();
        let mut value = value.filter(|value| value.len() <= HEADER_VALUE_MAX).ok_or_else(|| {
            format!("the secret `{secret}` must be one line of at most {HEADER_VALUE_MAX} bytes to be sent in a header")
        })?;
        value.set_sensitive(true);
        all.insert(HeaderName::try_from(header).map_err(|error| error.to_string())?, value);
    }
    Ok(all)
}

/// The next events. `None`: the receiver has confirmed all.
fn batch(state: &ClusterState) -> Option<Batch> {
    let cluster = state.cluster?;
    let events = state.ledger.export().events().take(BATCH_MAX);
    let events: Vec<Value> =
        events.map(|(number, key, sums)| event(&cluster.to_string(), number, key, sums)).collect();
    let first = state.ledger.export().next();
    let body = serde_json::to_vec(&events).expect("texts and integers are valid JSON");
    (!events.is_empty()).then(|| Batch {
        first,
        end: first + events.len() as u64,
        id: format!("{cluster}-{first}"),
        body: body.into(),
    })
}

/// A CloudEvent. Its subject is the account, as metering services expect.
fn event(cluster: &str, number: u64, (account, function, period): &Slice<Period>, sums: &Sums) -> Value {
    let usage = usage_row(account, function, Some(*period), sums);
    json!({
        "specversion": "1.0",
        "id": format!("{cluster}-{number}"),
        "source": format!("/clusters/{cluster}"),
        "type": EVENT_TYPE,
        "subject": account.as_str(),
        "time": usage.from,
        "datacontenttype": "application/json",
        "data": usage,
    })
}
