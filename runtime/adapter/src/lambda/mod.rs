//! The protocol `lambda`: the program is a runtime for AWS Lambda, and asks for each request.
//!
//! [`event`] turns a request into an event, [`runtime`] gives it to the program, and [`answer`] turns the program's result
//! into a response. If the program ends or takes too long, the next request starts it again.

mod answer;
mod event;
mod runtime;

use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use muster_runtime::{Failure, Request, Response, read_body};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use self::answer::Responder;
use self::event::Event;
use self::runtime::Runtime;
use crate::{Settings, StartupFailure};

/// The largest request, and the largest answer that is not streamed: the limit of AWS.
const PAYLOAD_MAX_BYTES: usize = (6 << 20) + 100;

pub(crate) struct Lambda {
    settings: Settings,
    concurrency: usize,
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

    /// One short line for the log.
    fn summary(&self) -> String {
        let error: serde_json::Value = serde_json::from_slice(&self.0).unwrap_or_default();
        let field = |name| error[name].as_str().unwrap_or("unknown").replace('\n', " ");
        format!("{}: {}", field("errorType"), field("errorMessage")).chars().take(300).collect()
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
        let runtime = Runtime::start(&settings, concurrency).await.map_err(failed)?;
        Ok(Lambda { settings, concurrency, runtime: Mutex::new(Some(Arc::new(runtime))) })
    }

    pub(crate) async fn answer(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let event = Event::of(&head, read_body(body, PAYLOAD_MAX_BYTES).await?);
        let slot = Arc::clone(&self.settings.slots).acquire_owned().await?;
        let (respond, response) = oneshot::channel();
        // In a task of its own, because the timeout also holds for a streamed answer, and after the caller has left.
        tokio::spawn(async move {
            let (id, began) = (event.id.clone(), Instant::now());
            log(&format!("START RequestId: {id}"));
            let mut responder = Responder::new(event.is_http, respond);
            let result = self.invoke(event, &mut responder).await;
            if let Err(error) = &result {
                log(&format!("ERROR RequestId: {id} {}", error.summary()));
            }
            let ms = began.elapsed().as_secs_f64() * 1000.0;
            log(&format!("END RequestId: {id}\nREPORT RequestId: {id}\tDuration: {ms:.2} ms"));
            drop(slot);
            if let Err(error) = result {
                responder.fail(error).await;
            }
        });
        Ok(response.await?)
    }

    async fn invoke(&self, event: Event, responder: &mut Responder) -> Result<(), FunctionError> {
        let runtime = self.running().await?;
        let limit = self.settings.timeout;
        let exchange = async { responder.respond(runtime.invoke(event, limit).await?).await };
        if let Ok(result) = timeout(limit, exchange).await {
            return result;
        }
        // The program is killed when its other invocations have ended.
        self.runtime.lock().await.take_if(|current| Arc::ptr_eq(current, &runtime));
        let message = format!("Task timed out after {:.2} seconds", limit.as_secs_f64());
        Err(FunctionError::new("Sandbox.Timedout", message))
    }

    async fn running(&self) -> Result<Arc<Runtime>, FunctionError> {
        let mut runtime = self.runtime.lock().await;
        let running = match runtime.take().filter(|runtime| !runtime.has_ended()) {
            Some(running) => running,
            None => Arc::new(Runtime::start(&self.settings, self.concurrency).await?),
        };
        Ok(Arc::clone(runtime.insert(running)))
    }
}

/// Writes to stdout like most handlers, so that the lines stay in order with theirs.
fn log(line: &str) {
    let _nobody_reads = writeln!(std::io::stdout(), "{line}");
}
