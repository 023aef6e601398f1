//! Finds out whether a server skips a request body that its application has not read.
//!
//! Three equal requests go over one connection. A server that takes their bodies for requests responds with another status,
//! closes the connection, or sends more than three responses. An HTTP client would hide the last, so this reads the socket.

use std::net::SocketAddr;
use std::time::Duration;

use httparse::Status;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::{Instant, timeout};

use crate::readiness::PROBE_PATH;

/// It has the shape of a request's head, and is also JSON, so that an application that parses every body does not crash.
const BODY: &str = "{\"muster\":\"OPTIONS /.well-known/muster-probe HTTP/1.1\"}\r\n\r\n";
/// The last body is held back until the response, or for this much longer than the previous response took.
const HOLD_BACK: Duration = Duration::from_millis(5);
/// Of all responses together. Some applications return their whole front page for any path.
const RESPONSES_MAX_BYTES: u64 = 1 << 20;
const HEADERS_MAX: usize = 100;
/// Python's `http.server` never skips a body. If it passed, one handler would have read it, and others may not.
const KNOWN_UNSAFE: [&str; 2] = ["basehttp/", "simplehttp/"];

pub(crate) async fn skips_bodies(addr: SocketAddr) -> bool {
    exchange(addr).await.is_some()
}

async fn exchange(addr: SocketAddr) -> Option<()> {
    let stream = TcpStream::connect(addr).await.ok()?;
    stream.set_nodelay(true).ok()?;
    let (read, mut write) = stream.into_split();
    let mut responses = Responses(BufReader::new(read.take(RESPONSES_MAX_BYTES)));
    let head = format!(
        "OPTIONS {PROBE_PATH} HTTP/1.1\r\nHost: {addr}\r\nUser-Agent: muster-readiness\r\n\
         Content-Type: application/octet-stream\r\nContent-Length: {}\r\n\r\n",
        BODY.len()
    );
    let request = format!("{head}{BODY}");

    write.write_all(request.as_bytes()).await.ok()?;
    let first = responses.next().await.filter(|status| *status < 500)?;
    let sent = Instant::now();
    write.write_all(request.as_bytes()).await.ok()?;
    responses.next().await.filter(|status| *status == first)?;

    // Some servers only drop what has arrived with the head. Others close the connection if the body is late, which is safe.
    write.write_all(head.as_bytes()).await.ok()?;
    let _waits_for_the_body = timeout(sent.elapsed() + HOLD_BACK, responses.0.fill_buf()).await;
    let _closed = write.write_all(BODY.as_bytes()).await;
    responses.next().await.filter(|status| *status == first)?;
    let _closed = write.shutdown().await;
    (responses.0.read_u8().await.is_err() && responses.0.get_ref().limit() > 0).then_some(())
}

/// Its methods return `None` for anything but a complete response with a known end.
struct Responses(BufReader<Take<OwnedReadHalf>>);

impl Responses {
    /// The status of the next final response.
    async fn next(&mut self) -> Option<u16> {
        loop {
            let head = self.until_empty_line().await?;
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            let mut parser = httparse::ParserConfig::default();
            parser.allow_spaces_after_header_name_in_responses(true);
            parser.parse_response(&mut response, &head).ok().filter(Status::is_complete)?;
            let [server, encoding, length] = ["server", "transfer-encoding", "content-length"].map(|name| {
                let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
                Some(String::from_utf8_lossy(header.value).to_ascii_lowercase())
            });
            if server.is_some_and(|server| KNOWN_UNSAFE.iter().any(|name| server.starts_with(name))) {
                return None;
            }
            match (response.code?, encoding.as_deref()) {
                (100..200, _) => continue,
                (204 | 304, _) => {}
                (_, Some("chunked")) => self.skip_chunks().await?,
                (_, Some(_)) => return None,
                (_, None) => self.skip(length?.parse().ok()?).await?,
            }
            return response.code;
        }
    }

    async fn skip_chunks(&mut self) -> Option<()> {
        loop {
            match httparse::parse_chunk_size(&self.line().await?).ok()? {
                Status::Complete((_, 0)) => return self.until_empty_line().await.map(drop),
                Status::Complete((_, size)) => self.skip(size.checked_add(2)?).await?,
                Status::Partial => return None,
            }
        }
    }

    async fn skip(&mut self, bytes: u64) -> Option<()> {
        let skipped =
            tokio::io::copy_buf(&mut (&mut self.0).take(bytes), &mut tokio::io::sink()).await.ok()?;
        (skipped == bytes).then_some(())
    }

    async fn until_empty_line(&mut self) -> Option<Vec<u8>> {
        let mut lines = Vec::new();
        loop {
            let line = self.line().await?;
            lines.extend_from_slice(&line);
            if line.trim_ascii().is_empty() {
                return Some(lines);
            }
        }
    }

    async fn line(&mut self) -> Option<Vec<u8>> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).await.ok()?;
        line.ends_with(b"\n").then_some(line)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const EMPTY: &str = "HTTP/1.1 204 No Content\r\n\r\n";

    /// What a server does with a body.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Habit {
        ReadsFirst,
        SkipsLater,
        ClosesIfLate,
        Closes,
        Leaves,
        DropsItsBuffer,
    }

    async fn serve(listener: TcpListener, habit: Habit, response: &str) -> std::io::Result<()> {
        let mut stream = BufReader::new(listener.accept().await?.0);
        let mut body = [0; BODY.len()];
        loop {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await?);
            }
            if habit == Habit::ReadsFirst {
                stream.read_exact(&mut body).await?;
            }
            stream.write_all(response.as_bytes()).await?;
            let buffered = stream.buffer().len();
            match habit {
                Habit::Closes => return Ok(()),
                Habit::ClosesIfLate if buffered == 0 => return Ok(()),
                Habit::ClosesIfLate | Habit::DropsItsBuffer => stream.consume(buffered),
                Habit::SkipsLater => stream.read_exact(&mut body).await.map(drop)?,
                Habit::ReadsFirst | Habit::Leaves => {}
            }
        }
    }

    #[tokio::test]
    async fn only_a_server_that_keeps_requests_and_responses_in_step_passes() {
        use Habit::*;
        let endless = "HTTP/1.1 103 \r\n\r\n".repeat(70_000);
        for (habit, response, passes) in [
            (ReadsFirst, EMPTY, true),
            (ClosesIfLate, EMPTY, true),
            (SkipsLater, "HTTP/1.1 405 \r\nContent-Length : 2\r\n\r\nno", true),
            (
                SkipsLater,
                "HTTP/1.1 404 \r\nTransfer-Encoding: chunked\r\n\r\n2\r\nno\r\n0\r\nA: b\r\n\r\n",
                true,
            ),
            (SkipsLater, "HTTP/1.1 103 \r\n\r\nHTTP/1.1 204 \r\n\r\n", true),
            (Closes, EMPTY, false),
            (Leaves, EMPTY, false),
            (DropsItsBuffer, EMPTY, false),
            (ReadsFirst, "HTTP/1.1 501 \r\nContent-Length: 0\r\n\r\n", false),
            (ReadsFirst, "HTTP/1.1 204 \r\nServer: BaseHTTP/0.6 Python/3.12.1\r\n\r\n", false),
            (ReadsFirst, "HTTP/1.1 200 \r\nContent-Length: 1\r\n\r\ntoo long", false),
            (ReadsFirst, "HTTP/1.1 200 \r\n\r\nwithout an end", false),
            (ReadsFirst, endless.as_str(), false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let probe = muster_testing::wait::done(skips_bodies(listener.local_addr().unwrap()));
            // The server runs first, so it sees the last head before its body even on a busy machine.
            let (_ended, passed) = tokio::join!(biased; serve(listener, habit, response), probe);
            assert_eq!(passed, passes, "{habit:?}, {response:.100}");
        }
    }
}
