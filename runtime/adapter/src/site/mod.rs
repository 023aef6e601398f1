//! `muster_static DIRECTORY [--spa]` serves a static site. This file chooses the file for a request, and `tower-http` sends it.

mod files;
mod names;
#[cfg(test)]
mod tests;
mod wanted;

use std::path::Path;
use std::sync::Arc;

use http::header::{
    ACCEPT_ENCODING, ALLOW, CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, IF_RANGE,
    LAST_MODIFIED, LOCATION, RANGE, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt;
use muster_runtime::{Body, Failure, IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tower_http::services::ServeDir;
use tower_http::services::fs::{DefaultServeDirFallback, ServeFileSystemResponseBody};

use self::files::Files;

/// A file up to this size is sent with its head.
const WHOLE_BYTES: usize = 128 << 10;
/// Of a larger file. A slow download holds five of these and hyper's 408 KiB, and a new site has 1 MiB for each request.
const CHUNK_BYTES: usize = 32 << 10;
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_').remove(b'~');
const ACCOUNT: HeaderName = HeaderName::from_static(muster_api::headers::ACCOUNT);

pub(crate) struct Site {
    files: Files,
    sender: ServeDir<DefaultServeDirFallback, Files>,
    /// Whether unknown pages get the index.
    is_spa: bool,
}

/// A file that exists.
struct Found {
    path: String,
    bytes: u64,
}

impl Site {
    pub(crate) fn new(arguments: &[String]) -> Result<Self, String> {
        // `--unchecked` is for `muster up`.
        let named: Vec<_> =
            arguments.iter().filter(|word| !matches!(word.as_str(), "--spa" | "--unchecked")).collect();
        let [directory] = named[..] else {
            return Err("usage: muster_static DIRECTORY [--spa] [--unchecked]".into());
        };
        let version = std::env::var("MUSTER_VERSION").ok().and_then(|version| version.parse().ok());
        let files = Files::new(Path::new(directory), version.unwrap_or(0)).ok_or_else(|| {
            format!("the package has no directory {directory}: name the site's directory in `command`")
        })?;
        let sender = ServeDir::with_backend("", files.clone()).ignore_multi_range_requests(true);
        let sender = sender.precompressed_br().precompressed_zstd().precompressed_gzip();
        Ok(Site { files, sender, is_spa: arguments.iter().any(|word| word == "--spa") })
    }

    pub(crate) async fn answer(self: Arc<Self>, head: Parts) -> Result<Response, Failure> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Ok(empty(StatusCode::METHOD_NOT_ALLOWED, ALLOW, HeaderValue::from_static("GET, HEAD")));
        }
        let path = percent_decode_str(head.uri.path()).decode_utf8_lossy();
        let is_directory = path.ends_with('/');
        let exact = self.find(if is_directory { format!("{path}index.html") } else { path.to_string() });
        if exact.is_none() && !is_directory && self.find(format!("{path}/index.html")).is_some() {
            // Relative, so that it holds below a prefix, and cannot name another host.
            let name = utf8_percent_encode(path.rsplit('/').next().unwrap_or_default(), ENCODED);
            let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            return Ok(empty(
                StatusCode::MOVED_PERMANENTLY,
                LOCATION,
                format!("./{name}/{query}").try_into()?,
            ));
        }
        if let Some(file) = exact.or_else(|| self.find(format!("{path}.html"))) {
            return self.send(&head, &file).await;
        }
        let gets_index = self.is_spa && wanted::is_page(&head.headers, &path);
        let index = if gets_index { self.find("/index.html".into()) } else { None };
        let mut response = match index {
            Some(index) => self.send(&head, &index).await?,
            None => self.not_found(&head.method).await?,
        };
        if self.is_spa {
            response.headers_mut().append(VARY, HeaderValue::from_static("accept"));
        }
        Ok(response)
    }

    fn find(&self, path: String) -> Option<Found> {
        Some(Found { bytes: self.files.length(Path::new(&path))?, path })
    }

    async fn not_found(&self, method: &Method) -> Result<Response, Failure> {
        let Some(page) = self.find("/404.html".into()) else {
            return Ok(Failure::new(StatusCode::NOT_FOUND, "there is no such file").into_response());
        };
        let mut response =
            self.send(&Request::builder().method(method).body(())?.into_parts().0, &page).await?;
        *response.status_mut() = StatusCode::NOT_FOUND;
        Ok(response)
    }

    async fn send(&self, head: &Parts, file: &Found) -> Result<Response, Failure> {
        let mut response = self.open(head, file, wanted::range(&head.headers, file.bytes)).await?;
        if head.headers.get(IF_RANGE).is_some_and(|tag| response.headers().get(ETAG) != Some(tag)) {
            response = self.open(head, file, None).await?;
        }
        let (mut parts, content) = response.into_parts();
        // A rollback makes files older.
        parts.headers.remove(LAST_MODIFIED);
        parts.headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
        let caching = match (
            names::is_hashed(&file.path) && !parts.status.is_client_error(),
            head.headers.contains_key(ACCOUNT),
        ) {
            (false, _) => "no-cache",
            (true, false) => "max-age=31536000, immutable",
            (true, true) => "private, max-age=31536000, immutable",
        };
        parts.headers.insert(CACHE_CONTROL, HeaderValue::from_static(caching));
        self.add_charset(&mut parts.headers, file)?;
        let body = if file.bytes <= WHOLE_BYTES as u64 {
            content.collect().await?.to_bytes().into()
        } else {
            streamed(content)
        };
        Ok(Response::from_parts(parts, body))
    }

    /// A range is of the file itself, not of a compressed one beside it.
    async fn open(
        &self,
        head: &Parts,
        file: &Found,
        range: Option<String>,
    ) -> Result<http::Response<ServeFileSystemResponseBody>, Failure> {
        let mut request =
            Request::builder().method(&head.method).uri(utf8_percent_encode(&file.path, ENCODED).to_string());
        let encodings = range.is_none().then_some(ACCEPT_ENCODING);
        if let Some(range) = range {
            request = request.header(RANGE, range);
        }
        for name in [IF_MATCH, IF_NONE_MATCH].into_iter().chain(encodings) {
            request = head
                .headers
                .get_all(&name)
                .into_iter()
                .fold(request, |request, value| request.header(&name, value));
        }
        let chunk = usize::try_from(file.bytes)
            .ok()
            .filter(|bytes| *bytes <= WHOLE_BYTES)
            .map_or(CHUNK_BYTES, |bytes| bytes + 1);
        Ok(self.sender.clone().with_buf_chunk_size(chunk).try_call(request.body(())?).await?)
    }

    fn add_charset(&self, headers: &mut HeaderMap, file: &Found) -> Result<(), Failure> {
        let Some(kind) = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()) else { return Ok(()) };
        // The header would override the encoding that a file declares.
        let declares = |word| contains(&self.files.beginning(Path::new(&file.path)), word);
        let is_unknown = match kind {
            "text/html" | "text/css" => !declares(b"charset"),
            "text/xml" => false,
            _ => kind.starts_with("text/"),
        };
        if is_unknown {
            headers.insert(CONTENT_TYPE, format!("{kind}; charset=utf-8").try_into()?);
        }
        Ok(())
    }
}

fn contains(text: &[u8], word: &[u8]) -> bool {
    text.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word))
}

fn empty(status: StatusCode, name: HeaderName, value: HeaderValue) -> Response {
    let mut response = status.into_response();
    response.headers_mut().insert(name, value);
    response
}

fn streamed(mut content: ServeFileSystemResponseBody) -> Body {
    let (sender, body) = Body::channel();
    tokio::spawn(async move {
        while let Some(frame) = content.frame().await {
            match frame.map(|frame| frame.into_data().unwrap_or_default()) {
                Ok(data) => {
                    if !sender.send(data).await {
                        return;
                    }
                }
                Err(error) => return sender.fail(error).await,
            }
        }
    });
    body
}
