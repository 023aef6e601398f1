//! Compresses the responses of functions with `compress`, on the entry node. This file decides which ones.

mod body;

use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use hyper::body::Body as _;
use muster_net::Body;

use self::body::{CompressedBody, Encoding};
use crate::headers::lists::add_items;

/// A shorter body fits into one packet anyway.
const LENGTH_MIN: u64 = 1024;
/// Of a tag that was strong before its response was compressed.
const TAG_END: &str = "-compressed\"";
/// Besides `text/*`, and the types that end in `+json` and `+xml`.
const TYPES: [&str; 9] = [
    "application/javascript",
    "application/json",
    "application/toml",
    "application/wasm",
    "application/x-javascript",
    "application/xml",
    "application/yaml",
    "font/otf",
    "font/ttf",
];
/// They describe the bytes as the function has sent them.
const FIXED_BY: [&str; 6] =
    ["content-digest", "content-md5", "digest", "repr-digest", "signature", "x-amz-checksum-sha256"];

/// What a client accepts, from a function that wants compression.
#[derive(Clone, Copy)]
pub(crate) struct Compression {
    encoding: Option<Encoding>,
    /// Whether the client's copy is one that was compressed here.
    has_copy: bool,
    is_head: bool,
}

impl Compression {
    /// Also turns the tags that this node has marked back into the function's own, which a strong comparison accepts.
    pub(crate) fn for_request(head: &mut Parts) -> Self {
        unmark(&mut head.headers, IF_MATCH);
        let has_copy = unmark(&mut head.headers, IF_NONE_MATCH);
        let offers =
            || items(&head.headers, ACCEPT_ENCODING).map(|item| item.split_once(';').unwrap_or((item, "")));
        let weight = |name: &str| {
            let (_, parameter) = offers().find(|(offered, _)| offered.trim().eq_ignore_ascii_case(name))?;
            Some(
                parameter.split_once('=').map_or(1.0, |(_, weight)| weight.trim().parse().unwrap_or(0.0_f32)),
            )
        };
        let zstd = weight("zstd").unwrap_or(0.0);
        let gzip = weight("gzip").or_else(|| weight("*")).unwrap_or(0.0);
        let encoding = if zstd > 0.0 && zstd >= gzip {
            Some(Encoding::Zstd)
        } else {
            (gzip > 0.0).then_some(Encoding::Gzip)
        };
        Compression { encoding, has_copy, is_head: head.method == Method::HEAD }
    }

    pub(crate) fn apply(self, response: Response<Body>) -> Response<Body> {
        let (mut head, body) = response.into_parts();
        let headers = &mut head.headers;
        if self.has_copy && head.status == StatusCode::NOT_MODIFIED {
            mark(headers);
        }
        let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let length = if self.is_head { length } else { length.or(body.size_hint().exact()) };
        // A cache applies their headers to its copy of the whole response, so they need the same `Vary`.
        let is_partial = matches!(head.status, StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED);
        let kind = media_type(headers);
        let varies = if is_partial {
            is_text(&kind) || kind.is_empty() || kind == "multipart/byteranges"
        } else {
            is_text(&kind)
                && is_whole(head.status, headers)
                && length.is_none_or(|length| length >= LENGTH_MIN)
        };
        if !varies || !may_be_changed(headers) {
            return Response::from_parts(head, body);
        }
        if !items(headers, VARY).any(|name| name == "*" || name.eq_ignore_ascii_case("accept-encoding")) {
            add_items(headers, VARY, "accept-encoding");
        }
        let encoding = if is_partial || self.is_head { None } else { self.encoding };
        let Some(encoding) = encoding else { return Response::from_parts(head, body) };
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static(encoding.name()));
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        mark(headers);
        Response::from_parts(head, Body::stream(CompressedBody::new(body, encoding, length)))
    }
}

/// Makes the `ETag` weak: the bytes depend on how the body arrives, so a client must not continue a download with a range.
fn mark(response: &mut HeaderMap) {
    if let Some(tag) = response.get_mut(ETAG)
        && let [b'"', name @ .., b'"'] = tag.as_bytes()
    {
        *tag = HeaderValue::from_bytes(&[b"W/\"", name, TAG_END.as_bytes()].concat())
            .expect("it was valid before");
    }
}

/// Returns whether a tag was marked.
fn unmark(request: &mut HeaderMap, name: HeaderName) -> bool {
    let own = |tag: &str| Some(format!("{}\"", tag.strip_prefix("W/")?.strip_suffix(TAG_END)?));
    let is_marked = items(request, name.clone()).any(|tag| own(tag).is_some());
    if is_marked {
        let tags: Vec<_> =
            items(request, name.clone()).map(|tag| own(tag).unwrap_or_else(|| tag.to_owned())).collect();
        request.insert(name, tags.join(", ").try_into().expect("its parts were valid"));
    }
    is_marked
}

fn media_type(headers: &HeaderMap) -> String {
    let kind =
        items(headers, CONTENT_TYPE).next().and_then(|kind| kind.split(';').next()).unwrap_or_default();
    kind.trim().to_ascii_lowercase()
}

fn is_text(kind: &str) -> bool {
    // An encoder for each open stream of events would take much memory, and save little on each event.
    kind.starts_with("text/") && kind != "text/event-stream"
        || TYPES.contains(&kind)
        || (kind.ends_with("+json") || kind.ends_with("+xml")) && !kind.starts_with("application/grpc")
}

fn is_whole(status: StatusCode, headers: &HeaderMap) -> bool {
    !status.is_informational() && status != StatusCode::NO_CONTENT && !headers.contains_key(CONTENT_RANGE)
}

fn may_be_changed(headers: &HeaderMap) -> bool {
    !headers.contains_key(CONTENT_ENCODING)
        && !FIXED_BY.iter().any(|name| headers.contains_key(*name))
        && !items(headers, CACHE_CONTROL).any(|directive| directive.eq_ignore_ascii_case("no-transform"))
}

/// Of a header that is a list.
fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn accepting(offer: &str) -> Compression {
        Compression::for_request(
            &mut Request::get("/").header(ACCEPT_ENCODING, offer).body(()).unwrap().into_parts().0,
        )
    }

    #[test]
    fn the_clients_weights_choose_the_encoding() {
        for (offer, chosen) in [
            ("gzip, deflate, br, zstd", "zstd"),
            ("br, GZIP", "gzip"),
            ("zstd;q=0.5, gzip", "gzip"),
            ("*", "gzip"),
            ("gzip; q=0, *", ""),
            ("gzip;q=NaN", ""),
            ("identity", ""),
            ("", ""),
        ] {
            assert_eq!(accepting(offer).encoding.map_or("", Encoding::name), chosen, "{offer}");
        }
    }

    #[test]
    fn the_function_gets_its_own_tags_back() {
        for (sent, own, repeated) in [
            (r#"W/"7-compressed""#, r#""7""#, r#"W/"7-compressed""#),
            (r#"W/"6","a", W/"7-compressed""#, r#"W/"6", "a", "7""#, r#"W/"7-compressed""#),
            (r#"W/"7""#, r#"W/"7""#, r#""7""#),
        ] {
            let (mut head, ()) = Request::get("/")
                .header(IF_MATCH, sent)
                .header(IF_NONE_MATCH, sent)
                .body(())
                .unwrap()
                .into_parts();
            let compression = Compression::for_request(&mut head);
            assert_eq!([&head.headers[IF_MATCH], &head.headers[IF_NONE_MATCH]], [own; 2]);
            let unchanged =
                Response::builder().status(304).header(ETAG, "\"7\"").body(Body::empty()).unwrap();
            assert_eq!(compression.apply(unchanged).headers()[ETAG], repeated);
        }
    }

    #[test]
    fn a_response_without_the_whole_body_varies_like_the_whole() {
        for (method, status, name, value, varies) in [
            ("GET", 304, "etag", "\"a\"", true),
            ("GET", 304, "content-type", "image/png", false),
            ("GET", 304, "cache-control", "no-transform", false),
            ("GET", 206, "content-type", "text/css", true),
            ("GET", 206, "content-type", "multipart/byteranges; boundary=a", true),
            ("GET", 206, "content-type", "video/mp4", false),
            ("HEAD", 200, "content-type", "text/css", true),
            ("HEAD", 200, "content-type", "image/png", false),
        ] {
            let request = Request::builder().method(method).header(ACCEPT_ENCODING, "gzip").body(()).unwrap();
            let response =
                Response::builder().status(status).header(name, value).body(Body::empty()).unwrap();
            let sent = Compression::for_request(&mut request.into_parts().0).apply(response);
            let found = [CONTENT_ENCODING, VARY].map(|name| sent.headers().contains_key(name));
            assert_eq!(found, [false, varies], "{method} {status} {value}");
        }
    }

    #[test]
    fn only_whole_text_that_may_be_changed_is_compressed() {
        for (status, name, value, is_compressed) in [
            (200, "content-type", "Text/HTML; charset=utf-8", true),
            (404, "content-type", "image/svg+xml", true),
            (200, "content-type", "image/png", false),
            (200, "content-type", "text/event-stream", false),
            (200, "content-type", "application/grpc+json", false),
            (200, "content-length", "1023", false),
            (200, "content-encoding", "br", false),
            (200, "cache-control", "public, no-transform", false),
            (200, "content-digest", "sha-256=:a:", false),
        ] {
            let response = Response::builder().status(status).header(CONTENT_TYPE, "text/css");
            let mut response = response.body(Body::from(vec![0; 2000])).unwrap();
            response.headers_mut().insert(name, HeaderValue::from_static(value));
            let sent = accepting("gzip").apply(response);
            let found = [CONTENT_ENCODING, VARY]
                .map(|name| sent.headers().get(name).is_some_and(|value| value != "br"));
            assert_eq!(found, [is_compressed; 2], "{status} {value}");
        }
    }
}
