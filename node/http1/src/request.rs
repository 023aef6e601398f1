//! The head of a request, written from the caller's map straight into the output buffer.

use http::Method;
use http::header::{CONNECTION, COOKIE, EXPECT, HeaderMap, HeaderName, UPGRADE};

use crate::error::Error;
use crate::headers::{has_token, is_framing, is_hop_by_hop, is_named_in_connection, is_value, write_header};
use crate::lines::HeaderLines;

/// What is sent, except for the body.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'a Method,
    /// Path and query.
    pub target: &'a str,
    /// The client's headers. Those that concern the client's connection or the framing of its body are left out:
    /// RFC 9110, section 7.6.1.
    pub headers: &'a HeaderMap,
    /// Which of the other headers, and of the trailers, may pass.
    pub pass: fn(&HeaderName) -> bool,
    /// More headers, which are not filtered.
    pub lines: Option<&'a HeaderLines>,
    /// Headers to add as they are: `Host` if the client sent none, `TE: trailers` if it can read trailers. Three of
    /// them have an effect here: `Connection: close` ends the connection after the answer, `Upgrade` allows the answer
    /// 101, and `Expect: 100-continue` holds the body back until the server asks for it, or for a second.
    pub added: &'a [(HeaderName, &'a [u8])],
}

/// How the server finds the end of the request's body. Decided by the body alone, never by the client's headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    Empty,
    Length(u64),
    Chunked,
}

/// What the added headers ask for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    pub(crate) close: bool,
    pub(crate) upgrade: bool,
    pub(crate) expect_continue: bool,
}

impl<'a> Request<'a> {
    /// A request that adds no headers and has no filter of its own.
    pub fn new(method: &'a Method, target: &'a str, headers: &'a HeaderMap) -> Self {
        Request { method, target, headers, pass: |_| true, lines: None, added: &[] }
    }

    pub(crate) fn write(&self, framing: Framing, output: &mut Vec<u8>) -> Result<Options, Error> {
        if *self.method == Method::CONNECT {
            return Err(Error::Request("CONNECT is not supported"));
        }
        // A space or a line break would start another part of the head.
        if self.target.is_empty() || self.target.bytes().any(|byte| byte <= b' ' || byte == 0x7f) {
            return Err(Error::Request("the target is not a path"));
        }
        output.extend_from_slice(self.method.as_str().as_bytes());
        output.push(b' ');
        output.extend_from_slice(self.target.as_bytes());
        output.extend_from_slice(b" HTTP/1.1\r\n");
        let names_others = self.headers.contains_key(CONNECTION);
        let mut has_cookie = false;
        for (name, value) in self.headers {
            if is_framing(name)
                || is_hop_by_hop(name)
                || *name == EXPECT
                || !(self.pass)(name)
                || names_others && is_named_in_connection(self.headers, name)
            {
                continue;
            }
            if *name == COOKIE && has_cookie {
                // HTTP/2 splits the header, HTTP/1 has one: RFC 9113, section 8.2.3. The map has them side by side.
                output.truncate(output.len() - b"\r\n".len());
                output.extend_from_slice(b"; ");
                output.extend_from_slice(value.as_bytes());
                output.extend_from_slice(b"\r\n");
                continue;
            }
            has_cookie |= *name == COOKIE;
            write_header(name, value.as_bytes(), output);
        }
        output.extend_from_slice(self.lines.map_or(&[], HeaderLines::as_bytes));
        let options = self.write_added(output)?;
        match framing {
            Framing::Length(bytes) => write_length(bytes, output),
            Framing::Chunked => output.extend_from_slice(b"transfer-encoding: chunked\r\n"),
            // Servers expect a length with these methods: RFC 9110, section 8.6.
            Framing::Empty if matches!(*self.method, Method::POST | Method::PUT | Method::PATCH) => {
                write_length(0, output);
            }
            Framing::Empty => {}
        }
        output.extend_from_slice(b"\r\n");
        Ok(options)
    }

    fn write_added(&self, output: &mut Vec<u8>) -> Result<Options, Error> {
        let mut options = Options::default();
        for (name, value) in self.added {
            if is_framing(name) {
                return Err(Error::Request("an added header must not set the length of the body"));
            }
            if !is_value(value) {
                return Err(Error::Request("an added header has a control character"));
            }
            match *name {
                CONNECTION => options.close |= has_token(value, b"close"),
                UPGRADE => options.upgrade = true,
                EXPECT => options.expect_continue = value.eq_ignore_ascii_case(b"100-continue"),
                _ => {}
            }
            write_header(name, value, output);
        }
        Ok(options)
    }
}

fn write_length(bytes: u64, output: &mut Vec<u8>) {
    for part in ["content-length: ", itoa::Buffer::new().format(bytes), "\r\n"] {
        output.extend_from_slice(part.as_bytes());
    }
}
