//! Async invocations and schedules.

use http::header::{HeaderName, HeaderValue};
use http::{Method, StatusCode};
use muster_api::{CallState, InvocationStatus, ScheduleStatus, WebhookSecret};

use crate::client::{given, route};
use crate::invoke::InvocationPath;
use crate::{Client, Error, Invocation, Request};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

pub(crate) fn random_key() -> String {
    let mut key = [0; 16];
    getrandom::fill(&mut key).expect("the system's random generator works");
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Client {
    /// Invokes a function asynchronously. When this returns, the request is durable, and the
    /// invocation is retried until it succeeds or becomes a dead letter. Returns the id of the invocation.
    ///
    /// The request gets an idempotency key if it has none, so that it is accepted once even if it is sent again.
    pub async fn invoke_async(&self, function: &str, mut request: Request) -> Result<String, Error> {
        request
            .headers
            .entry(IDEMPOTENCY_KEY)
            .or_insert_with(|| HeaderValue::try_from(random_key()).expect("digits are valid in a header"));
        let path = route(&["async-function", function], &[])?;
        let answer = self.invoke_at(InvocationPath::Function(path), request.idempotent()).await?;
        match (answer.status, answer.invocation_id) {
            (StatusCode::ACCEPTED, Some(id)) => Ok(id),
            (status, _) => {
                Err(Error::invalid("the response", format!("its status is {status} instead of 202")))
            }
        }
    }

    /// The invocations that the caller may see, the newest first. With `tenant`, only those for it.
    pub async fn invocations(
        &self,
        function: Option<&str>,
        tenant: Option<&str>,
        state: Option<CallState>,
        before: Option<&str>,
    ) -> Result<Vec<InvocationStatus>, Error> {
        let state = state.map(|state| state.to_string());
        let query = given([
            ("function", function),
            ("tenant", tenant),
            ("state", state.as_deref()),
            ("before", before),
        ]);
        self.get(&["v1", "invocations"], &query).await
    }

    pub async fn invocation(&self, id: &str) -> Result<InvocationStatus, Error> {
        self.get(&["v1", "invocations", id], &[]).await
    }

    /// The function's response. Its status is 202 while the invocation has not ended.
    pub async fn invocation_result(&self, id: &str) -> Result<Invocation, Error> {
        let path = route(&["v1", "invocations", id, "result"], &[])?;
        self.invoke_at(
            InvocationPath::Exact(path),
            Request::new(Method::GET, crate::Body::empty()).idempotent(),
        )
        .await
    }

    /// The body of the request, as the function gets it.
    pub async fn invocation_request(&self, id: &str) -> Result<Invocation, Error> {
        let path = route(&["v1", "invocations", id, "request"], &[])?;
        self.invoke_at(
            InvocationPath::Exact(path),
            Request::new(Method::GET, crate::Body::empty()).idempotent(),
        )
        .await
    }

    /// Retries an invocation that has ended, such as a dead letter.
    pub async fn redrive(&self, id: &str) -> Result<InvocationStatus, Error> {
        self.post(&["v1", "invocations", id, "redrive"], &serde_json::json!({})).await
    }

    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        self.delete(&["v1", "invocations", id], &[]).await
    }

    /// The schedules of a function.
    pub async fn schedules(&self, function: &str) -> Result<Vec<ScheduleStatus>, Error> {
        self.get(&["v1", "functions", function, "schedules"], &[]).await
    }

    /// Runs a schedule now. Returns the invocation.
    pub async fn run_schedule(&self, function: &str, schedule: &str) -> Result<InvocationStatus, Error> {
        self.post(&["v1", "functions", function, "schedules", schedule, "run"], &serde_json::json!({})).await
    }

    /// Pauses or resumes a schedule.
    pub async fn pause_schedule(
        &self,
        function: &str,
        schedule: &str,
        pause: bool,
    ) -> Result<ScheduleStatus, Error> {
        let action = if pause { "pause" } else { "resume" };
        self.post(&["v1", "functions", function, "schedules", schedule, action], &serde_json::json!({})).await
    }

    /// The secret that signs the account's callbacks.
    pub async fn webhook_secret(&self, account: &str) -> Result<WebhookSecret, Error> {
        self.get(&["v1", "accounts", account, "webhook-secret"], &[]).await
    }

    /// Replaces the secret that signs the account's callbacks. For a day they are also signed with the previous one.
    pub async fn rotate_webhook_secret(&self, account: &str) -> Result<WebhookSecret, Error> {
        self.post(&["v1", "accounts", account, "webhook-secret"], &serde_json::json!({})).await
    }
}
