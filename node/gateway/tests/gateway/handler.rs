//! A serial handler with a direct connection, and its adapter, for a [`Function`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use muster_lines::direct::{ANSWER_MAX_BYTES, FIRST_ID, HEADER, Opened, Step};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::function::Function;

/// A little longer than requests have.
pub(crate) const TIMEOUT_MS: u64 = 10_100;
const JSON: u32 = 2;
const AT_ADAPTER: u32 = 4;

#[derive(Default)]
pub(crate) struct Handler {
    /// Whether the adapter is of an earlier release, and offers no connection.
    pub(crate) is_old: AtomicBool,
    pub(crate) connections: AtomicU64,
    /// Those of the last connection.
    pub(crate) started: AtomicU64,
    is_stopped: AtomicBool,
    /// How often the node has tried to take back a request that had started.
    pub(crate) kept: AtomicU64,
    /// The body of each request to resume.
    pub(crate) resumed: Mutex<Vec<Bytes>>,
}

impl Handler {
    pub(crate) async fn step(function: Arc<Function>, request: Request<Incoming>) -> Response<Bytes> {
        let (head, body) = request.into_parts();
        let this = &function.handler;
        let response = match Step::parse(head.headers[HEADER].to_str().unwrap()).unwrap() {
            Step::Open { secret } => {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let port = listener.local_addr().unwrap().port();
                tokio::spawn(serve(Arc::clone(&function), listener, secret.to_owned()));
                let opened = Opened { port, first_id: FIRST_ID, timeout_ms: TIMEOUT_MS }.to_string();
                Response::builder().status(204).header(HEADER, opened)
            }
            Step::Withdraw { id } | Step::Resume { id, .. } | Step::Expire { id }
                if id - FIRST_ID >= this.started.load(SeqCst) =>
            {
                this.is_stopped.store(true, SeqCst);
                Response::builder().status(503).header("muster-ran", "never")
            }
            Step::Withdraw { .. } => {
                this.kept.fetch_add(1, SeqCst);
                Response::builder().status(204)
            }
            Step::Resume { ran_us, .. } => {
                let answer = body.collect().await.unwrap().to_bytes();
                this.resumed.lock().unwrap().push(answer);
                Response::builder().status(299).header("muster-ran", ran_us)
            }
            Step::Expire { .. } => Response::builder().status(504),
            Step::Close | Step::Cancel { .. } => Response::builder().status(204),
        };
        response.body(Bytes::new()).unwrap()
    }
}

fn frame(id: u64, kind: u32, head: &str, body: &str) -> Vec<u8> {
    let lengths = [head, body].map(|part| u32::try_from(part.len()).unwrap().to_le_bytes()).concat();
    let numbers = [id.to_le_bytes(), 10_u64.to_le_bytes()].concat();
    [&numbers[..], &kind.to_le_bytes()[..], &lengths[..], head.as_bytes(), body.as_bytes()].concat()
}

/// `/hold` takes a permit of the gate. The body of `/unusual` is the head of its answer, or says what else goes wrong.
async fn serve(function: Arc<Function>, listener: TcpListener, secret: String) {
    let (input, mut output) = listener.accept().await.unwrap().0.into_split();
    let mut input = BufReader::new(input);
    let this = &function.handler;
    let mut line = String::new();
    input.read_line(&mut line).await.unwrap();
    assert_eq!(line.trim_end(), secret);
    this.started.store(0, SeqCst);
    this.is_stopped.store(false, SeqCst);
    this.connections.fetch_add(1, SeqCst);
    while let Ok(id) = input.read_u64_le().await
        && !this.is_stopped.load(SeqCst)
    {
        let mut head = vec![0; input.read_u32_le().await.unwrap() as usize];
        let mut body = vec![0; input.read_u32_le().await.unwrap() as usize];
        input.read_exact(&mut head).await.unwrap();
        input.read_exact(&mut body).await.unwrap();
        let [head, body] = [head, body].map(|bytes| String::from_utf8(bytes).unwrap());
        let lines: Vec<_> = head.lines().collect();
        let headers: BTreeMap<_, _> = lines[5..].iter().map(|line| line.split_once(": ").unwrap()).collect();
        assert_eq!(id, FIRST_ID + this.started.fetch_add(1, SeqCst));
        assert_eq!([lines[3], lines[4]], [headers["muster-account"], headers["muster-invocation-id"]]);
        assert!(!headers.contains_key("muster-may-wait"));
        if lines[1] == "/hold" || lines[2] == "hold" {
            function.gate.acquire().await.unwrap().forget();
        }
        let answer = match (lines[1], body.as_str()) {
            ("/unusual", "exit") => return,
            ("/unusual", "") => frame(id, AT_ADAPTER, "", ""),
            ("/unusual", "twice") => frame(id, AT_ADAPTER, "", "").repeat(2),
            ("/unusual", "endless") => frame(id, JSON, "", &"x".repeat(2 * ANSWER_MAX_BYTES)),
            ("/unusual", head) => frame(id, JSON, head, ""),
            (path, body) => {
                let seen = json!({"method": lines[0], "path": path, "query": lines[2], "headers": headers, "body": body});
                frame(id, JSON, r#"{"headers":{"muster-ran":"never"}}"#, &seen.to_string())
            }
        };
        let _closed = output.write_all(&answer).await;
    }
}
