//! A table of answers, each delivered in pieces of several sizes and cut at every byte. hyper's client judges them too.

use http::Method;
use muster_http1::Connection;

use crate::wire::{HEAD_MAX_BYTES, Wire, empty, read, read_by_hyper, request};

const OK: &str = "HTTP/1.1 200 OK\r\n";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";

/// How hyper reads an answer.
#[derive(Clone, Copy)]
enum Hyper {
    Agrees,
    /// It is stricter or more lenient here, for the reason in the table.
    Differs,
}
use Hyper::{Agrees, Differs};

/// An answer after its beginning, what is read, and hyper's opinion.
type Row = (&'static str, &'static str, &'static str, Hyper);

const ANSWERS: &[Row] = &[
    // The length is known.
    (OK, "content-length: 5\r\n\r\nhello", "200 hello kept", Agrees),
    (OK, "content-length: 0\r\n\r\n", "200 kept", Agrees),
    (OK, "Content-Length:5\r\nConnection: close\r\n\r\nhello", "200 hello closed", Agrees),
    (OK, "content-length: 5\r\nconnection: x, Close\r\n\r\nhello", "200 hello closed", Agrees),
    (OK, "content-length: 5\r\ncontent-length: 5\r\n\r\nhello", "200 hello kept", Agrees),
    (OK, "content-length: 5, 5\r\n\r\nhello", "200 hello kept", Agrees),
    (OK, "content-length: 5\r\n\r\nhelloHTTP/1.1 200 OK\r\n\r\n", "200 hello closed", Agrees),
    (OK, "content-length: 5\r\n\r\nhello\r\n", "200 hello closed", Agrees),
    // The length is ambiguous.
    (OK, "content-length: 5\r\ncontent-length: 6\r\n\r\nhello!", "error", Agrees),
    (OK, "content-length: 5, 6\r\n\r\nhello!", "error", Agrees),
    (OK, "content-length: +5\r\n\r\nhello", "error", Agrees),
    (OK, "content-length: -5\r\n\r\nhello", "error", Agrees),
    (OK, "content-length: 0x5\r\n\r\nhello", "error", Agrees),
    (OK, "content-length: 5 5\r\n\r\nhello", "error", Agrees),
    (OK, "content-length:\r\n\r\nhello", "error", Agrees),
    (OK, "content-length: 18446744073709551616\r\n\r\nhello", "error", Agrees),
    // Chunks.
    (CHUNKED, "5\r\nhello\r\n0\r\n\r\n", "200 hello kept", Agrees),
    (CHUNKED, "2\r\nhe\r\n0003\r\nllo\r\n000\r\n\r\n", "200 hello kept", Agrees),
    (CHUNKED, "A\r\n0123456789\r\n0\r\n\r\n", "200 0123456789 kept", Agrees),
    (CHUNKED, "0\r\n\r\n", "200 kept", Agrees),
    (CHUNKED, "5;a=b;c=\"d\"\r\nhello\r\n0;x\r\n\r\n", "200 hello kept", Agrees),
    (CHUNKED, "5 \r\nhello\r\n0\r\n\r\n", "200 hello kept", Agrees),
    (CHUNKED, "5\r\nhello\r\n0\r\nsum: 1\r\nsign: 2\r\n\r\n", "200 hello sum=1 sign=2 kept", Agrees),
    (CHUNKED, "5\r\nhello\r\n0\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", "200 hello closed", Agrees),
    // hyper leaves trailers as they are.
    (CHUNKED, "0\r\ncontent-length: 9\r\nsum: 1\r\n\r\n", "200 sum=1 kept", Differs),
    // Chunks that two readers would read in two ways.
    (CHUNKED, "5\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5;\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5;a\rb\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5\r\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5;a\0b\r\nhello\r\n0\r\n\r\n", "200 error", Differs),
    (CHUNKED, "5 5\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, " 5\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "0x5\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "+5\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "-5\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "10000000000000005\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "4\r\nhello\r\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5\r\nhello0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5\r\nhello\n0\r\n\r\n", "200 error", Agrees),
    (CHUNKED, "5\r\nhello\r\n0\r\n\n", "200 error", Agrees),
    (CHUNKED, "5\r\nhello\r\n0\r\na b: 1\r\n\r\n", "200 error", Agrees),
    // Both ways at once: the chunks count, and the connection ends.
    (
        OK,
        "content-length: 3\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        "200 hello closed",
        Agrees,
    ),
    (
        OK,
        "transfer-encoding: Chunked\r\ncontent-length: x\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        "200 hello closed",
        Agrees,
    ),
    // hyper reads these until the connection closes, or passes on content that the caller cannot decode.
    (OK, "transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n", "error", Differs),
    (OK, "transfer-encoding: chunked, gzip\r\n\r\n0\r\n\r\n", "error", Differs),
    (OK, "transfer-encoding: chunked\r\ntransfer-encoding: identity\r\n\r\n0\r\n\r\n", "error", Differs),
    (OK, "transfer-encoding: chunked, chunked\r\n\r\n0\r\n\r\n", "error", Differs),
    (OK, "transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", "error", Differs),
    (OK, "transfer-encoding: xchunked\r\n\r\n0\r\n\r\n", "error", Differs),
    (OK, "transfer-encoding: identity\r\ncontent-length: 5\r\n\r\nhello", "error", Differs),
    ("HTTP/1.0 200 OK\r\n", "transfer-encoding: chunked\r\n\r\n0\r\n\r\n", "error", Agrees),
    // Heads that two readers would read in two ways.
    (OK, "transfer-encoding: \x0bchunked\r\n\r\n0\r\n\r\n", "error", Agrees),
    (OK, "transfer-encoding:\r\n chunked\r\n\r\n0\r\n\r\n", "error", Agrees),
    (OK, " content-length: 5\r\n\r\nhello", "error", Agrees),
    (OK, "a: b\rcontent-length: 5\r\n\r\nhello", "error", Agrees),
    (OK, "a: b\0\r\ncontent-length: 5\r\n\r\nhello", "error", Agrees),
    (OK, "a b: c\r\ncontent-length: 5\r\n\r\nhello", "error", Agrees),
    (OK, ": c\r\ncontent-length: 5\r\n\r\nhello", "error", Agrees),
    (OK, "content-length\r\n\r\nhello", "error", Agrees),
    // hyper removes the space, as from any other name.
    (OK, "transfer-encoding : chunked\r\n\r\n0\r\n\r\n", "error", Differs),
    // Common in scripts.
    (OK, "a : b\r\ncontent-length\t: 5\r\n\r\nhello", "200 hello kept", Agrees),
    ("HTTP/1.1 200 OK\n", "content-length: 5\n\nhello", "200 hello kept", Agrees),
    // Until the connection closes.
    (OK, "\r\nhello", "200 hello closed", Agrees),
    ("HTTP/1.0 200 OK\r\n", "\r\nhello", "200 hello closed", Agrees),
    ("HTTP/1.0 200 OK\r\n", "content-length: 5\r\n\r\nhello", "200 hello closed", Agrees),
    (
        "HTTP/1.0 200 OK\r\n",
        "content-length: 5\r\nconnection: Keep-Alive\r\n\r\nhello",
        "200 hello kept",
        Agrees,
    ),
    // Without a body.
    ("HTTP/1.1 204 No Content\r\n", "\r\n", "204 kept", Agrees),
    ("HTTP/1.1 304 Not Modified\r\n", "content-length: 5\r\n\r\n", "304 kept", Agrees),
    ("HTTP/1.1 204 No Content\r\n", "content-length: 5\r\n\r\n", "204 closed", Agrees),
    ("HTTP/1.1 204 No Content\r\n", "content-length: 5\r\n\r\nhello", "204 closed", Agrees),
    ("HTTP/1.1 204 No Content\r\n", "transfer-encoding: chunked\r\n\r\n0\r\n\r\n", "204 closed", Agrees),
    // Other answers before the answer.
    ("HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 204 No Content\r\n\r\n", "204 kept", Agrees),
    (
        "HTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi",
        "200 hi kept",
        Agrees,
    ),
    ("HTTP/1.1 101 Switching Protocols\r\n", "upgrade: x\r\nconnection: upgrade\r\n\r\n", "error", Differs),
    // No answers.
    ("HTTP/1.1 99 Odd\r\n", "\r\n", "error", Agrees),
    ("HTTP/1.1 099 Odd\r\n", "\r\n", "error", Agrees),
    ("HTTP/1.2 200 OK\r\n", "\r\n", "error", Agrees),
    ("HTTP/2 200 OK\r\n", "\r\n", "error", Agrees),
    ("200 OK\r\n", "\r\n", "error", Agrees),
    ("HTTP/1.1 200 O\rK\r\n", "\r\n", "error", Agrees),
    ("SSH-2.0-OpenSSH_9.6\r\n", "\r\n", "error", Agrees),
];

/// Omits whether the connection is reusable, which hyper does not report.
fn content(outcome: &str) -> &str {
    outcome.trim_end_matches(" kept").trim_end_matches(" closed")
}

#[tokio::test]
async fn answers_in_pieces() {
    let mut wrong = Vec::new();
    for (start, rest, want, hyper) in ANSWERS {
        let answer = [start.as_bytes(), rest.as_bytes()].concat();
        for piece_bytes in [1, 2, answer.len()] {
            let has_no_length = rest.starts_with("\r\nhello");
            let closes = has_no_length || want.ends_with("error");
            let got = read(&Method::GET, Wire::new(&answer, piece_bytes, closes)).await;
            if got != *want {
                wrong.push(format!("{start}{rest} by {piece_bytes}: {got}, not {want}"));
            }
        }
        let by_hyper = read_by_hyper(&Method::GET, Wire::new(&answer, answer.len(), true)).await;
        if (by_hyper == content(want)) != matches!(hyper, Agrees) {
            wrong.push(format!("{start}{rest}: hyper reads {by_hyper}, this {want}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn answers_cut_at_every_byte() {
    let mut wrong = Vec::new();
    for (start, rest, want, hyper) in ANSWERS {
        let answer = [start.as_bytes(), rest.as_bytes()].concat();
        for cut in 0..answer.len() {
            let part = &answer[..cut];
            let got = read(&Method::GET, Wire::new(part, cut, true)).await;
            // Of the answers that end by themselves, no part counts as complete.
            let is_complete = want.ends_with("kept") && !got.ends_with("error");
            let by_hyper = read_by_hyper(&Method::GET, Wire::new(part, cut, true)).await;
            if is_complete || matches!(hyper, Agrees) && by_hyper != content(&got) {
                wrong.push(format!("{}: {got}, by hyper {by_hyper}", part.escape_ascii()));
            }
            for piece_bytes in [1, 2] {
                let in_pieces = read(&Method::GET, Wire::new(part, piece_bytes, true)).await;
                if in_pieces != got {
                    wrong.push(format!("{}: {got}, by {piece_bytes}: {in_pieces}", part.escape_ascii()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn answers_to_head() {
    for (rest, want) in [
        ("content-length: 5\r\n\r\n", "200 kept"),
        ("transfer-encoding: chunked\r\n\r\n", "200 kept"),
        ("\r\n", "200 kept"),
        ("content-length: 5, 6\r\n\r\n", "200 closed"),
        ("content-length: 5\r\n\r\nhello", "200 closed"),
    ] {
        let answer = [OK, rest].concat();
        for piece_bytes in [1, 2, answer.len()] {
            let got = read(&Method::HEAD, Wire::new(answer.as_bytes(), piece_bytes, false)).await;
            assert_eq!(got, want, "{answer}");
        }
    }
}

#[tokio::test]
async fn hop_by_hop_headers_and_ignored_lengths_are_removed() {
    for (rest, want) in [
        ("content-length: 2\r\na: 1\r\na: 2\r\n\r\nhi", "a: 1, a: 2, content-length: 2"),
        ("content-length: 2, 2\r\ncontent-length: 2\r\n\r\nhi", "content-length: 2"),
        ("content-length: 2\r\ntransfer-encoding: chunked\r\ntrailer: x\r\n\r\n0\r\n\r\n", "trailer: x"),
        ("connection: close, b\r\nkeep-alive: 1\r\nupgrade: h2c\r\na: 1\r\nb: 2\r\n\r\n", "a: 1"),
    ] {
        let wire = Wire::new([OK, rest].concat().as_bytes(), 1000, true);
        let none = http::HeaderMap::new();
        let exchange = Connection::new(wire).send(&request(&Method::GET, &none), empty(), (), HEAD_MAX_BYTES);
        let response = exchange.await.unwrap();
        let headers =
            response.headers().iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
        assert_eq!(headers.collect::<Vec<_>>().join(", "), want);
    }
}

#[tokio::test]
async fn limits() {
    let long = "a".repeat(80 * 1024);
    let hints = "HTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\n".repeat(1000);
    let many = "a: b\r\n".repeat(101);
    for answer in [
        format!("{OK}a: {long}\r\n\r\n"),
        format!("{OK}a: {long}"),
        format!("{hints}{OK}\r\n"),
        format!("{OK}{many}\r\n"),
    ] {
        assert_eq!(read(&Method::GET, Wire::new(answer.as_bytes(), 4096, true)).await, "error");
    }
    for body in [format!("5;{long}\r\nhello\r\n0\r\n\r\n"), format!("0\r\na: {long}\r\n\r\n")] {
        let answer = [CHUNKED, &body].concat();
        assert_eq!(read(&Method::GET, Wire::new(answer.as_bytes(), 4096, true)).await, "200 error");
    }
}

/// Bytes that mean something in a head or between chunks.
const ODD: &[u8] = b"\r\n\t ,;:0159afx\0\xff";

/// Mixes parts of the table, with a fixed seed. The size of the pieces makes no difference, and what is accepted is
/// read as hyper reads it.
#[tokio::test]
async fn answers_with_random_changes() {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = |below: usize| {
        // xorshift64: https://www.jstatsoft.org/article/view/v008i14
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        usize::try_from(seed % below as u64).unwrap()
    };
    let mut complete = 0;
    for _ in 0..5_000 {
        let (start, rest, ..) = ANSWERS[random(ANSWERS.len())];
        let mut answer = [start.as_bytes(), rest.as_bytes()].concat();
        for _ in 0..=random(3) {
            let at = random(answer.len());
            match random(4) {
                0 => answer[at] = ODD[random(ODD.len())],
                1 => drop(answer.remove(at)),
                2 => answer.insert(at, ODD[random(ODD.len())]),
                _ => {
                    let (_, other, ..) = ANSWERS[random(ANSWERS.len())];
                    answer.truncate(at);
                    answer.extend_from_slice(&other.as_bytes()[random(other.len())..]);
                }
            }
            if answer.is_empty() {
                answer.push(b'H');
            }
        }
        let whole = read(&Method::GET, Wire::new(&answer, answer.len(), true)).await;
        let by_one = read(&Method::GET, Wire::new(&answer, 1, true)).await;
        assert_eq!(whole, by_one, "{}", answer.escape_ascii());
        if !whole.ends_with("error") {
            complete += 1;
            let by_hyper = read_by_hyper(&Method::GET, Wire::new(&answer, answer.len(), true)).await;
            // hyper leaves trailers as they are.
            let is_same = by_hyper == content(&whole) || by_hyper.contains("content-length=");
            assert!(is_same, "{}: {whole}, by hyper {by_hyper}", answer.escape_ascii());
        }
    }
    assert!(complete > 500, "only {complete} answers could be read");
}
