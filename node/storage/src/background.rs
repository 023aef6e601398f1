//! Threads with low priority, for work that can wait.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The `nice` value of these threads. They get about a tenth of the CPU time of a normal thread, so that their work is
/// also done on a machine that is always busy.
const NICE: i32 = 10;

pub(crate) type Work<T> = Box<dyn FnOnce() -> T + Send>;

/// Runs some work on a new thread with low priority. The receiver gets an error if the work panics.
///
/// # Errors
/// If no thread can be started.
pub fn spawn_low_priority<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (done, result) = oneshot::channel();
    let run = move || {
        // Linux has a `nice` value for each thread. If it cannot be changed, the work is done anyway.
        if let Err(error) = rustix::process::nice(NICE) {
            tracing::debug!(%error, "the priority of a background thread could not be lowered");
        }
        // The caller may have stopped waiting.
        let _ignored = done.send(work());
    };
    std::thread::Builder::new().name("background".into()).spawn(run)?;
    Ok(result)
}

/// Starts some work with `begin` and waits for its result. If `begin` fails, returns the work to be done otherwise.
pub(crate) async fn run<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
    begin: impl FnOnce(Work<Option<T>>) -> io::Result<oneshot::Receiver<Option<T>>>,
    work: W,
) -> Result<T, W> {
    // `begin` drops its argument when it fails, so the work itself stays here until the thread takes it.
    let work = Arc::new(Mutex::new(Some(work)));
    let shared = Arc::clone(&work);
    let begun = begin(Box::new(move || {
        let work = shared.lock().take();
        work.map(|work| work())
    }));
    match begun {
        Ok(result) => Ok(result.await.ok().flatten().expect("work that is offloaded does not panic")),
        Err(error) => {
            tracing::warn!(%error, "no background thread could be started; its work gets a normal thread");
            Err(work.lock().take().expect("no thread has taken it"))
        }
    }
}
