//! The protocol `lambda`: the program is a runtime for AWS Lambda, and asks for each request.
//!
//! [`event`] turns a request into an event, [`runtime`] gives it to the program, and [`answer`] turns the program's result
//! into a response. If the program ends or takes too long, it is [started again](crate::reload). It runs in AWS's [`environment`],
//! and its [`output`] is logged between AWS's [`records`].

mod answer;
mod environment;
mod event;
mod output;
mod records;
mod runtime;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use muster_runtime::{Failure, Request, Response, read_body};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use self::answer::Responder;
use self::event::Event;
use self::output::Output;
use self::records::Report;
use self::runtime::Runtime;
use crate::reload::{MAY_WAIT, RAN, Reload};
use crate::{Settings, StartupFailure};

/// The largest request, and the largest answer that is not streamed: the limit of AWS.
const PAYLOAD_MAX_BYTES: usize = (6 << 20) + 100;
const TIMED_OUT: &str = "Sandbox.Timedout";

pub(crate) struct Lambda {
    settings: Settings,
    concurrency: usize,
    output: Arc<Output>,
    /// `None` if the program has to be started again.
    runtime: Mutex<Option<Arc<Runtime>>>,
}

/// Why an invocation failed: JSON with `errorType` and `errorMessage`.
#[derive(Clone, Debug)]
struct FunctionError(Bytes);

impl FunctionError {
    fn new(kind: &str, message: impl ToString) -> Self {
        FunctionError(
            serde_json::json!({ "errorType": kind, "errorMessage": message.to_string() }).to_string().into(),
        )
    }

    /// A field as one short line.
    fn field(&self, name: &str) -> String {
        let error: serde_json::Value = serde_json::from_slice(&self.0).unwrap_or_default();
        format!("{:.300}", error[name].as_str().unwrap_or("unknown")).replace('\n', " ")
    }

    /// One short line for the log.
    fn summary(&self) -> String {
        format!("{}: {}", self.field("errorType"), self.field("errorMessage")).chars().take(300).collect()
    }
}

impl Lambda {
    /// Starts the program, and returns when it asks for its first request.
    pub(crate) async fn start(settings: Settings) -> Result<Lambda, StartupFailure> {
        let concurrency = settings.slots.available_permits();
        // The Lambda API of the nodes finds the error's type after these words.
        let failed = |error: FunctionError| StartupFailure {
            message: format!("init failed: {}", error.summary()),
            status: 1,
        };
        let output = Output::start()?;
        let runtime = Runtime::start(&settings, concurrency, &output).await;
        output.flush();
        let runtime = Mutex::new(Some(Arc::new(runtime.map_err(failed)?)));
        Ok(Lambda { settings, concurrency, output, runtime })
    }

    /// Logs the program's last output. The program is killed when the adapter ends.
    pub(crate) fn stop(&self) {
        self.output.flush();
    }

    async fn answer(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        let (mut head, body) = request.into_parts();
        head.headers.remove(MAY_WAIT);
        let event = Event::of(&head, read_body(body, PAYLOAD_MAX_BYTES).await?);
        let slot = Arc::clone(&self.settings.slots).acquire_owned().await?;
        let (respond, response) = oneshot::channel();
        // In a task of its own, because the timeout also holds for a streamed answer, and after the caller has left.
        tokio::spawn(async move {
            let id = event.id.clone();
            let mut responder = Responder::new(&event, respond);
            self.output.record(&records::start(&id));
            let runtime = self.running().await;
            let began = Instant::now();
            let result = match &runtime {
                Ok(runtime) => self.invoke(runtime, event, &mut responder).await,
                Err(error) => Err(error.clone()),
            };
            let duration = began.elapsed();
            // This also drops the runtime, so one that has timed out is killed.
            let used = runtime.map(|runtime| (runtime.init.lock().take(), runtime.memory_used_mb()));
            let (init, memory_used_mb) = used.unwrap_or_default();
            let report = Report { duration, init, memory_used_mb, error: result.as_ref().err() };
            self.output.record(&records::end(&id, &report));
            drop(slot);
            if let Err(error) = result {
                responder.fail(error).await;
            }
        });
        Ok(response.await?)
    }

    async fn invoke(
        &self,
        runtime: &Arc<Runtime>,
        event: Event,
        responder: &mut Responder,
    ) -> Result<(), FunctionError> {
        let limit = self.settings.timeout;
        let exchange = async { responder.respond(runtime.invoke(event, limit).await?).await };
        if let Ok(result) = timeout(limit, exchange).await {
            return result;
        }
        // The program is killed when its other invocations have ended.
        self.runtime.lock().await.take_if(|current| Arc::ptr_eq(current, runtime));
        let message = format!("Task timed out after {:.2} seconds", limit.as_secs_f64());
        Err(FunctionError::new(TIMED_OUT, message))
    }

    async fn running(&self) -> Result<Arc<Runtime>, FunctionError> {
        let mut runtime = self.runtime.lock().await;
        let running = match runtime.take().filter(|runtime| !runtime.has_ended()) {
            Some(running) => running,
            None => Arc::new(Runtime::start(&self.settings, self.concurrency, &self.output).await?),
        };
        Ok(Arc::clone(runtime.insert(running)))
    }
}

impl Reload for Lambda {
    fn is_loaded(&self) -> bool {
        // The lock is held across an await only during a start.
        self.runtime
            .try_lock()
            .is_ok_and(|runtime| runtime.as_ref().is_some_and(|runtime| !runtime.has_ended()))
    }

    async fn load(&self) {
        if let Err(error) = self.running().await {
            eprintln!("muster-adapter: init failed: {}", error.summary());
        }
    }

    async fn respond(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        let mut response = self.answer(request).await?;
        response.headers_mut().remove(RAN);
        Ok(response)
    }
}
