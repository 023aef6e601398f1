//! What an exchange costs over loopback, beside hyper's client: allocations, processor time of the client's thread, and
//! time until the end.
//!
//!     cargo run --release -p muster-http1 --features bench --example cost

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use http::{Method, Request as HttpRequest};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use muster_http1::{Connection, End, Finish, Outcome, Request, Upload};
use tokio::net::TcpStream;

thread_local!(static ALLOCATIONS: Cell<u64> = const { Cell::new(0) });

struct CountingAllocator;

#[expect(unsafe_code, reason = "counts what the system's allocator is asked for")]
// SAFETY: every call is passed on unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Answers each request with a given number of bytes.
fn serve(request_body: usize, response_body: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    let mut answer = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ndate: Thu, 17 Dec 2026 22:00:00 GMT\r\n\
         content-length: {response_body}\r\n\r\n"
    )
    .into_bytes();
    answer.resize(answer.len() + response_body, b'x');
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let answer = answer.clone();
            stream.set_nodelay(true).expect("TCP has this option");
            std::thread::spawn(move || {
                let mut buffer = vec![0; 256 * 1024];
                let mut read = 0;
                loop {
                    let Ok(more @ 1..) = stream.read(&mut buffer[read..]) else { return };
                    read += more;
                    let Some(head) = buffer[..read].windows(4).position(|end| end == b"\r\n\r\n") else {
                        continue;
                    };
                    let mut left = (head + 4 + request_body).saturating_sub(read);
                    while left > 0 {
                        let Ok(more @ 1..) = stream.read(&mut buffer) else { return };
                        left -= more;
                    }
                    read = 0;
                    if stream.write_all(&answer).is_err() {
                        return;
                    }
                }
            });
        }
    });
    address
}

/// Puts the connection back for the next request, as a pool does.
struct ConnectionSlot(Arc<Mutex<Option<Connection<TcpStream>>>>);

impl Finish<TcpStream> for ConnectionSlot {
    fn finish(&mut self, outcome: Outcome<TcpStream>) {
        if let End::Complete(connection) = outcome.end {
            *self.0.lock().expect("nothing panics") = connection;
        }
    }
}

fn client_headers() -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("host", "example.org"),
        ("accept", "*/*"),
        ("accept-encoding", "gzip, br"),
        ("user-agent", "cost/1.0"),
        ("x-request-id", "0123456789abcdef"),
        ("authorization", "Bearer 0123456789abcdef"),
    ] {
        headers.insert(name, value.parse().expect("a valid value"));
    }
    headers
}

const OWN: HeaderName = HeaderName::from_static("muster-account");

async fn by_this(address: SocketAddr, body: &Bytes, times: u32) {
    let headers = client_headers();
    let stream = TcpStream::connect(address).await.expect("the server listens");
    stream.set_nodelay(true).expect("TCP has this option");
    let home = Arc::new(Mutex::new(Some(Connection::new(stream))));
    for _ in 0..times {
        let connection = home.lock().expect("nothing panics").take().expect("it was kept");
        let request = Request {
            method: &Method::POST,
            target: "/path?query",
            headers: &headers,
            pass: |name| *name != http::header::AUTHORIZATION,
            lines: None,
            added: &[(OWN, b"alice")],
        };
        let body = Upload::new(Full::new(body.clone()));
        let response = connection
            .send(&request, body, ConnectionSlot(Arc::clone(&home)), 65536)
            .await
            .expect("an answer");
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame.expect("a whole answer");
        }
    }
}

async fn by_hyper(address: SocketAddr, body: &Bytes, times: u32) {
    let headers = client_headers();
    let stream = TcpStream::connect(address).await.expect("the server listens");
    stream.set_nodelay(true).expect("TCP has this option");
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("it is connected");
    tokio::spawn(connection);
    for _ in 0..times {
        sender.ready().await.expect("it was kept");
        let mut request = HttpRequest::new(Full::new(body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = "/path?query".parse().expect("a path");
        *request.headers_mut() = headers.clone();
        request.headers_mut().remove(http::header::AUTHORIZATION);
        request.headers_mut().insert(OWN, http::HeaderValue::from_static("alice"));
        let mut body = sender.send_request(request).await.expect("an answer").into_body();
        while let Some(frame) = body.frame().await {
            frame.expect("a whole answer");
        }
    }
}

/// Nanoseconds that this thread has used a processor.
fn processor_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0)
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    println!("{:28} {:>12} {:>12} {:>12}", "request / answer", "allocations", "CPU µs", "time µs");
    for (request, response, times) in
        [(0, 100, 20_000), (1000, 1000, 20_000), (0, 1_000_000, 500), (1_000_000, 0, 500)]
    {
        let address = serve(request, response);
        let body = Bytes::from(vec![b'x'; request]);
        for round in 0..5 {
            for (name, is_hyper) in [("this", false), ("hyper", true)] {
                let allocations = ALLOCATIONS.get();
                let ns = processor_ns();
                let began = Instant::now();
                if is_hyper {
                    runtime.block_on(by_hyper(address, &body, times))
                } else {
                    runtime.block_on(by_this(address, &body, times))
                }
                let per = |total: f64| total / f64::from(times);
                println!(
                    "{:28} {:12.2} {:12.2} {:12.2}",
                    format!("{request} / {response} {name} {round}"),
                    per((ALLOCATIONS.get() - allocations) as f64),
                    per((processor_ns() - ns) as f64 / 1e3),
                    per(began.elapsed().as_secs_f64() * 1e6),
                );
            }
        }
    }
}
