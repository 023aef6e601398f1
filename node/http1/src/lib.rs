//! A small HTTP/1.1 client for requests to instances and other nodes. It does one exchange at a time over a connection,
//! in the caller's task: no other task, no channel, no copy of the headers.
//!
//! * [`Connection`] is a socket with its buffers. The caller opens it and keeps it while it is idle.
//! * [`Connection::send`] writes a [`Request`]. Its result, [`Exchange`], is a future of the answer.
//! * [`ResponseBody`] reads the socket when it is polled. What is left of the request's body is sent meanwhile, so a
//!   server may answer early.
//! * [`Finish`] gets the connection back at the end, once for each exchange, and may hold back the last piece of the
//!   answer.
//! * [`SendError`] tells whether the request may be sent again, and gives back its body if nothing of it was sent.
//!
//! ```no_run
//! use http::{HeaderMap, Method};
//! use http_body_util::{BodyExt, Full};
//! use muster_http1::{Connection, End, Finish, Outcome, Request, Upload};
//! use tokio::net::TcpStream;
//!
//! /// Puts the connection into a pool.
//! struct Pool(std::sync::mpsc::Sender<Connection<TcpStream>>);
//!
//! impl Finish<TcpStream> for Pool {
//!     fn finish(&mut self, outcome: Outcome<TcpStream>) {
//!         if let End::Complete(Some(connection)) = outcome.end {
//!             let _pooled = self.0.send(connection);
//!         }
//!     }
//! }
//!
//! # async fn example(pool: Pool, client_headers: HeaderMap) -> Result<(), Box<dyn std::error::Error>> {
//! let connection = Connection::new(TcpStream::connect("127.0.0.1:8080").await?);
//! let request = Request {
//!     method: &Method::POST,
//!     target: "/resize?width=100",
//!     headers: &client_headers,
//!     pass: |name| *name != http::header::AUTHORIZATION,
//!     lines: None,
//!     added: &[(http::header::HOST, b"127.0.0.1:8080")],
//! };
//! let body = Upload::new(Full::<bytes::Bytes>::from("an image"));
//! let response = connection.send(&request, body, pool, 64 * 1024).await?;
//! println!("{}: {} bytes", response.status(), response.into_body().collect().await?.to_bytes().len());
//! # Ok(())
//! # }
//! ```
//!
//! # Where messages end
//!
//! Two readers that disagree on the end of a message take a part of one for the next: request smuggling. Therefore:
//!
//! * The framing of a request comes from its body's `size_hint`. The client's `Content-Length` and `Transfer-Encoding`
//!   are never passed on.
//! * An answer with two lengths, with a transfer coding other than `chunked`, or with chunks that are not exactly as
//!   RFC 9112 has them, is an error.
//! * A connection is kept only if request and answer were complete and nothing came after them.
//! * An answer that is cut off ends with an error, unless its end is the end of the connection.

mod answer;
mod chunked;
mod connection;
mod error;
mod exchange;
mod finish;
mod headers;
mod incoming;
mod lines;
mod request;
mod response_body;
mod unfinished;
mod upload;

pub use answer::PROXIED_HEADERS_MAX;
pub use connection::Connection;
pub use error::{BoxError, Error, SendError};
pub use exchange::Exchange;
pub use finish::{End, Finish, Outcome};
pub use headers::is_hop_by_hop;
pub use lines::HeaderLines;
pub use request::Request;
pub use response_body::{ResponseBody, Upgraded};
pub use unfinished::Unfinished;
pub use upload::Upload;
