//! Waits until an instance can serve requests. Without a readiness path, it is ready when it accepts a TCP connection.
//! Only the first instances of a version get a request then: the startup probe, which matches no route of an application.

use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::Empty;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The instance did not become ready in time. The source is the error of the last attempt.
#[derive(Debug, thiserror::Error)]
#[error("{addr} was not ready after {} ms", waited.as_millis())]
pub struct NotReady {
    pub addr: SocketAddr,
    pub waited: Duration,
    pub source: ReadinessError,
}

/// Why an attempt has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadinessError {
    #[error("cannot connect")]
    Connect(#[source] std::io::Error),
    #[error("no response to {method} {path}")]
    Request { method: Method, path: String, source: hyper::Error },
    #[error("GET {path} returned {status}")]
    Status { path: String, status: StatusCode },
    #[error("the readiness path `{path}` is not valid")]
    Path { path: String },
    #[error("no response within 5 s")]
    Hung,
}

/// The pause between the first attempts. It is short, since each millisecond counts in a cold start. The timer rounds up to
/// its next millisecond, so a pause of 1 ms would take two.
const PAUSE_MIN: Duration = Duration::from_micros(10);
/// Later pauses are this part of the time that has passed, so that they add less than 1 % to a cold start.
const PAUSE_SHARE: u32 = 128;
/// The longest pause, for instances that start slowly.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// The time limit of a single attempt, so that a lost packet does not use up the deadline.
pub const ATTEMPT_MAX: Duration = Duration::from_secs(5);
/// The most bytes of an answer to read, since only its status counts. Without a limit, an instance that sends
/// informational responses (1xx) forever would block a thread of the node: hyper skips them in a loop.
const ANSWER_MAX_BYTES: u64 = 64 * 1024;

/// The target of the startup probe, whose method is OPTIONS. `muster-runtime` has it too.
pub const PROBE_PATH: &str = "/.well-known/muster-probe";
/// The pause before the startup probe is sent again, if the instance has closed the connection.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Sends the startup probe until there is a response, and returns its status. Servers such as gunicorn accept connections
/// before they load the application, so an attempt has no time limit of its own.
pub async fn first_response(addr: SocketAddr, deadline: Instant) -> Result<u16, NotReady> {
    let began = Instant::now();
    let mut last = ReadinessError::Hung;
    let probing = async {
        loop {
            let stream = TcpStream::connect(addr).await.map_err(ReadinessError::Connect);
            match async { send(stream?, addr, Method::OPTIONS, PROBE_PATH).await }.await {
                Ok(status) => return status.as_u16(),
                Err(failed) => last = failed,
            }
            sleep(PROBE_PAUSE).await;
        }
    };
    let status = timeout_at(deadline, probing).await;
    status.map_err(|_elapsed| NotReady { addr, waited: began.elapsed(), source: last })
}

/// Sends the startup probe once, to learn whether a port speaks HTTP. `None` if it has sent nothing within `limit`.
pub(crate) async fn speaks_http(addr: SocketAddr, limit: Duration) -> Option<bool> {
    let request = format!("OPTIONS {PROBE_PATH} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\r\n");
    let mut response = Vec::new();
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await?;
        stream.write_all(request.as_bytes()).await?;
        // All of it, because a simple server may die of SIGPIPE.
        stream.take(ANSWER_MAX_BYTES).read_to_end(&mut response).await
    };
    let _judged_by_what_has_arrived = timeout(limit, exchange).await;
    response.first_chunk::<4>().map(|start| start == b"HTTP")
}

/// Waits until `addr` accepts a connection and, if there is a `path`, answers GET with 2xx.
pub async fn wait_ready(addr: SocketAddr, path: Option<&str>, deadline: Instant) -> Result<(), NotReady> {
    let began = Instant::now();
    let mut last = ReadinessError::Hung;
    loop {
        match timeout_at(deadline, timeout(ATTEMPT_MAX, attempt(addr, path))).await {
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(failed))) => last = failed,
            Ok(Err(_)) => last = ReadinessError::Hung,
            Err(_) => return Err(NotReady { addr, waited: began.elapsed(), source: last }),
        }
        let pause = (began.elapsed() / PAUSE_SHARE).clamp(PAUSE_MIN, PAUSE_MAX);
        if Instant::now() + pause >= deadline {
            return Err(NotReady { addr, waited: began.elapsed(), source: last });
        }
        sleep(pause).await;
    }
}

/// Checks once whether an instance is ready.
pub async fn probe(addr: SocketAddr, path: Option<&str>) -> Result<(), ReadinessError> {
    timeout(ATTEMPT_MAX, attempt(addr, path)).await.unwrap_or(Err(ReadinessError::Hung))
}

async fn attempt(addr: SocketAddr, path: Option<&str>) -> Result<(), ReadinessError> {
    let stream = TcpStream::connect(addr).await.map_err(ReadinessError::Connect)?;
    let Some(path) = path else { return Ok(()) };
    let status = send(stream, addr, Method::GET, path).await?;
    if status.is_success() { Ok(()) } else { Err(ReadinessError::Status { path: path.into(), status }) }
}

/// Sends one request on a new connection.
async fn send(
    stream: TcpStream,
    addr: SocketAddr,
    method: Method,
    path: &str,
) -> Result<StatusCode, ReadinessError> {
    let failed = |source| ReadinessError::Request { method: method.clone(), path: path.into(), source };
    let request = Request::builder()
        .method(&method)
        .uri(path)
        .header(header::HOST, addr.to_string())
        .header(header::USER_AGENT, "muster-readiness")
        .header(header::CONNECTION, "close")
        .body(Empty::<bytes::Bytes>::new())
        .map_err(|_| ReadinessError::Path { path: path.into() })?;
    let (read, write) = stream.into_split();
    let stream = TokioIo::new(tokio::io::join(read.take(ANSWER_MAX_BYTES), write));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(failed)?;
    let answer = sender.send_request(request);
    tokio::pin!(answer, connection);
    tokio::select! {
        biased;
        answer = &mut answer => Ok(answer.map_err(failed)?.status()),
        // If the connection ends together with the answer, the answer counts.
        ended = &mut connection => match ended {
            Ok(()) => Ok(answer.await.map_err(failed)?.status()),
            Err(source) => Err(failed(source)),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_testing::wait::DEADLINE;
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn after(span: Duration) -> Instant {
        Instant::now() + span
    }

    /// An address without a listener. Only the returned socket can listen there.
    fn bound() -> (SocketAddr, TcpSocket) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        (socket.local_addr().unwrap(), socket)
    }

    /// Sends one of these answers on each connection, and then always the last one. Records the size of each request.
    async fn server(answers: &'static [&'static str]) -> (SocketAddr, Arc<Mutex<Vec<usize>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let received = Arc::new(Mutex::new(Vec::new()));
        let counts = received.clone();
        tokio::spawn(async move {
            for round in 0..usize::MAX {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 1024];
                let count = stream.read(&mut request).await.unwrap_or(0);
                counts.lock().push(count);
                let answer = answers[std::cmp::min(round, answers.len() - 1)];
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        (addr, received)
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
    const NO_CONTENT: &str = "HTTP/1.1 204 No Content\r\n\r\n";
    const BUSY: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";

    #[tokio::test]
    async fn the_readiness_path_must_answer_2xx() {
        for (answers, ready) in [
            (&[OK][..], true),
            (&[NO_CONTENT][..], true),
            (&[BUSY, "", "nonsense\r\n\r\n", OK][..], true),
            (&[BUSY][..], false),
            (&["nonsense\r\n\r\n"][..], false),
        ] {
            let (addr, _) = server(answers).await;
            let limit = if ready { DEADLINE } else { Duration::from_millis(200) };
            let result = wait_ready(addr, Some("/ready"), after(limit)).await;
            assert_eq!(result.is_ok(), ready, "{answers:?}: {result:?}");
        }
    }

    #[tokio::test]
    async fn the_startup_probe_takes_any_status_but_no_silence() {
        let (addr, received) = server(&["", BUSY]).await;
        assert_eq!(first_response(addr, after(DEADLINE)).await.unwrap(), 503);
        assert_eq!(received.lock().len(), 2);
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        first_response(silent.local_addr().unwrap(), after(Duration::from_millis(50))).await.unwrap_err();
    }

    #[tokio::test]
    async fn endless_informational_responses_are_an_error() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let sent = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let heads = "HTTP/1.1 103 \r\n\r\n".repeat(1000);
            // More than the buffers of both sockets hold.
            for _ in 0..5000 {
                if stream.write_all(heads.as_bytes()).await.is_err() {
                    return false;
                }
            }
            stream.write_all(OK.as_bytes()).await.is_ok()
        });
        let error = attempt(addr, Some("/ready")).await.unwrap_err();
        assert!(matches!(error, ReadinessError::Request { .. }), "{error:?}");
        assert!(!sent.await.unwrap(), "everything was read");
    }

    #[tokio::test]
    async fn without_a_path_nothing_is_sent() {
        let (addr, received) = server(&[OK]).await;
        wait_ready(addr, None, after(DEADLINE)).await.unwrap();
        // The server handles the second connection after the first has ended.
        wait_ready(addr, Some("/ready"), after(DEADLINE)).await.unwrap();
        let received = received.lock();
        assert_eq!(received[0], 0);
        assert!(received[1] > 0);
    }

    #[tokio::test]
    async fn an_instance_that_listens_late_becomes_ready() {
        let (addr, socket) = bound();
        let waiting = tokio::spawn(wait_ready(addr, None, after(DEADLINE)));
        tokio::task::yield_now().await;
        let _listener = socket.listen(1).unwrap();
        waiting.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn after_the_deadline_the_last_failure_is_returned() {
        let (addr, _kept) = bound();
        let error = wait_ready(addr, None, after(Duration::from_millis(30))).await.unwrap_err();
        assert!(matches!(error.source, ReadinessError::Connect(_)), "{error:?}");
        assert!(error.waited < Duration::from_secs(5), "{error}");
    }
}
