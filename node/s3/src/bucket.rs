//! The address and the credentials of a bucket, and single requests to it.

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use data_encoding::BASE64;
use jiff::Timestamp;
use md5::{Digest, Md5};
use muster_outbound::trust::{self, CaFile};
use reqwest::header::{CONTENT_LENGTH, RANGE};
use reqwest::{Response, Url};
use roxmltree::{Document, Node};
use rusty_s3::{Credentials, Method, UrlStyle};
use tokio::runtime::Handle;

use crate::error::{remedy, retry};
use crate::xml::{child, field};
use crate::{Error, Location, Variables, is_name};

const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// How long a server may be silent, in addition to the time for sending a body at [`SLOWEST_BYTES_PER_S`].
const SILENCE_LIMIT: Duration = Duration::from_secs(45);
const SLOWEST_BYTES_PER_S: u64 = 64 << 10;
const SIGNATURE_LASTS_S: u64 = 900;
/// A page of a listing has 1,000 keys of up to 1 KiB.
const TEXT_MAX_BYTES: usize = 8 << 20;
const PAGES_MAX: usize = 1_000;
const MESSAGE_MAX_BYTES: usize = 300;

#[derive(Clone, Debug)]
pub struct Bucket {
    address: rusty_s3::Bucket,
    credentials: Credentials,
    http: reqwest::Client,
    runtime: Handle,
}

#[derive(Debug)]
pub struct Object {
    pub key: String,
    pub bytes: u64,
    pub modified: SystemTime,
}

pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    pub(crate) key: &'a str,
    /// Sorted by name, as the signature needs it.
    pub(crate) query: &'a [(&'a str, &'a str)],
    pub(crate) body: Bytes,
    /// The first byte to read.
    pub(crate) offset: u64,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) etag: Option<String>,
    pub(crate) text: String,
}

impl<'a> Request<'a> {
    pub(crate) fn new(method: Method, key: &'a str, query: &'a [(&'a str, &'a str)]) -> Self {
        Request { method, key, query, body: Bytes::new(), offset: 0 }
    }
}

impl Bucket {
    /// Sends nothing. Panics outside of a Tokio runtime.
    pub fn new(location: &Location, variables: &Variables) -> Result<Bucket, Error> {
        let variable = |name: &str| variables.get(name);
        let key = variables.required("AWS_ACCESS_KEY_ID")?;
        let secret = variables.required("AWS_SECRET_ACCESS_KEY")?;
        let credentials = match variable("AWS_SESSION_TOKEN") {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let roots = match variable("AWS_CA_BUNDLE") {
            Some(file) => CaFile::read(Path::new(&file)).map(|read| read.roots).map_err(|error| {
                Error::Variable { name: "AWS_CA_BUNDLE", fault: format!("cannot be used: {error}") }
            })?,
            None => trust::system_roots(),
        };
        let http = muster_outbound::client()
            .tls_backend_preconfigured(trust::config(roots).with_no_client_auth())
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_LIMIT)
            .build()
            .expect("the settings are valid");
        Ok(Bucket {
            address: address(&location.bucket, variable)?,
            credentials,
            http,
            runtime: Handle::current(),
        })
    }

    /// The objects whose keys begin with `prefix`, and have no `/` after it.
    pub fn list(&self, prefix: &str) -> Result<Vec<Object>, Error> {
        let invalid = || Error::Response("is not a valid listing");
        let mut objects = Vec::new();
        let mut token: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let mut query: Vec<_> =
                token.iter().map(|token| ("continuation-token", token.as_str())).collect();
            query.extend([("delimiter", "/"), ("list-type", "2"), ("prefix", prefix)]);
            let text = self.call(&Request::new(Method::Get, "", &query))?.text;
            let document = Document::parse(&text).map_err(|_| invalid())?;
            let page = document.root_element();
            if !page.has_tag_name("ListBucketResult") {
                return Err(invalid());
            }
            for entry in page.children().filter(|node| node.has_tag_name("Contents")) {
                objects.push(object(entry).ok_or_else(invalid)?);
            }
            if child(page, "IsTruncated") != Some("true") {
                objects.retain(|it| it.key.strip_prefix(prefix).is_some_and(|rest| !rest.contains('/')));
                return Ok(objects);
            }
            token = Some(child(page, "NextContinuationToken").ok_or_else(invalid)?.to_owned());
        }
        Err(Error::Response("lists too many objects"))
    }

    /// Writes a small object.
    pub fn put(&self, key: &str, content: &'static [u8]) -> Result<(), Error> {
        self.call(&Request { body: content.into(), ..Request::new(Method::Put, key, &[]) }).map(drop)
    }

    pub fn delete(&self, key: &str) -> Result<(), Error> {
        self.call(&Request::new(Method::Delete, key, &[])).map(drop)
    }

    /// Sends a request with retries, and reads the response.
    pub(crate) fn call(&self, request: &Request<'_>) -> Result<Reply, Error> {
        retry(|| self.read(self.send(request)?))
    }

    /// Makes one attempt. Fails unless the status is 2xx.
    pub(crate) fn send(&self, request: &Request<'_>) -> Result<Response, Error> {
        // A bucket with Object Lock refuses an upload without a checksum.
        let is_upload = matches!(request.method, Method::Put);
        let checksum = is_upload.then(|| BASE64.encode(&Md5::digest(&request.body)));
        let signed = checksum.iter().map(|checksum| ("content-md5", checksum.as_str()));
        let url = rusty_s3::signing::sign(
            &Timestamp::now(),
            request.method,
            self.address.object_url(request.key),
            self.credentials.key(),
            self.credentials.secret(),
            self.credentials.token(),
            self.address.region(),
            SIGNATURE_LASTS_S,
            request.query.iter().copied(),
            signed.clone(),
        );
        let method: reqwest::Method = request.method.to_str().parse().expect("it is a method of HTTP");
        let mut builder = self.http.request(method, url);
        for (name, value) in signed {
            builder = builder.header(name, value);
        }
        if matches!(request.method, Method::Post | Method::Put) {
            builder = builder.header(CONTENT_LENGTH, request.body.len()).body(request.body.clone());
        }
        if request.offset > 0 {
            builder = builder.header(RANGE, format!("bytes={}-", request.offset));
        }
        let limit = SILENCE_LIMIT + Duration::from_secs(request.body.len() as u64 / SLOWEST_BYTES_PER_S);
        let response = self.wait(limit, async move { builder.send().await })?;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(self.read(response).expect_err("only a response with 2xx is read without an error"))
    }

    pub(crate) fn chunk(&self, response: &mut Response) -> Result<Option<Bytes>, Error> {
        self.wait(SILENCE_LIMIT, response.chunk())
    }

    fn read(&self, mut response: Response) -> Result<Reply, Error> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk(&mut response)? {
            body.extend_from_slice(&chunk);
            if body.len() > TEXT_MAX_BYTES {
                return Err(Error::Response("is too long"));
            }
        }
        let text = String::from_utf8_lossy(&body).trim().to_owned();
        let header = |name: &str| response.headers().get(name)?.to_str().ok().map(str::to_owned);
        let code = field(&text, "Code");
        if response.status().is_success() && code.is_none() {
            return Ok(Reply { etag: header("etag"), text });
        }
        let code = code.unwrap_or_else(|| "and no error code".to_owned());
        let region = header("x-amz-bucket-region").or_else(|| field(&text, "Region"));
        let remedy = match region.filter(|region| region != self.address.region()) {
            Some(region) => Some(format!("set AWS_REGION to {region}")),
            None => remedy(&code).map(str::to_owned),
        };
        let message = field(&text, "Message").filter(|message| self.is_safe_to_show(message));
        let parts =
            [message.map(|message| format!(" ({message})")), remedy.map(|remedy| format!(": {remedy}"))];
        let explanation = parts.into_iter().flatten().collect();
        Err(Error::Refused { status: response.status().as_u16(), code, explanation })
    }

    /// Some servers quote the request in their message.
    fn is_safe_to_show(&self, message: &str) -> bool {
        let mut secrets = ["X-Amz-Signature", "X-Amz-Security", self.credentials.secret()]
            .into_iter()
            .chain(self.credentials.token());
        message.len() <= MESSAGE_MAX_BYTES && !secrets.any(|secret| message.contains(secret))
    }

    fn wait<T>(&self, limit: Duration, work: impl Future<Output = reqwest::Result<T>>) -> Result<T, Error> {
        let why = match self.runtime.block_on(async { tokio::time::timeout(limit, work).await }) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => root_cause(&error.without_url()),
            Err(_elapsed) => format!("no response within {} s", limit.as_secs()),
        };
        let endpoint = self.address.base_url().to_string();
        Err(Error::Connection { why: muster_outbound::rule().explain(&endpoint, why), endpoint })
    }
}

fn address(bucket: &str, variable: impl Fn(&str) -> Option<String>) -> Result<rusty_s3::Bucket, Error> {
    let first = |names: [&'static str; 2]| names.into_iter().find_map(|name| Some((name, variable(name)?)));
    let region = match first(["AWS_REGION", "AWS_DEFAULT_REGION"]) {
        Some((_, region)) if is_name(&region) => region,
        Some((name, _)) => return Err(Error::Variable { name, fault: "is not a region".to_owned() }),
        None => "us-east-1".to_owned(),
    };
    let custom = first(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
    // The certificates of AWS cover no bucket with a dot in its name.
    let is_label = bucket.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    let style = if custom.is_none() && is_label { UrlStyle::VirtualHost } else { UrlStyle::Path };
    let (name, endpoint) =
        custom.unwrap_or_else(|| ("AWS_REGION", format!("https://s3.{region}.amazonaws.com")));
    let address = Url::parse(&endpoint).ok();
    let address = address.and_then(|url| rusty_s3::Bucket::new(url, style, bucket.to_owned(), region).ok());
    address.ok_or_else(|| Error::Variable { name, fault: "must give an http:// or https:// URL".to_owned() })
}

fn object(entry: Node<'_, '_>) -> Option<Object> {
    let modified: Timestamp = child(entry, "LastModified")?.parse().ok()?;
    let bytes = child(entry, "Size")?.parse().ok()?;
    Some(Object { key: child(entry, "Key")?.to_owned(), bytes, modified: modified.try_into().ok()? })
}

fn root_cause(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aws_gets_the_bucket_in_the_host_name() {
        for (bucket, variables, want) in [
            ("b", "", "https://b.s3.us-east-1.amazonaws.com/"),
            ("a.b", "AWS_DEFAULT_REGION=eu-west-1", "https://s3.eu-west-1.amazonaws.com/a.b/"),
            ("b", "AWS_DEFAULT_REGION=x AWS_REGION=y", "https://b.s3.y.amazonaws.com/"),
            ("b", "AWS_ENDPOINT_URL=http://one.test:9000/s3", "http://one.test:9000/s3/b/"),
            (
                "b",
                "AWS_ENDPOINT_URL=http://one.test AWS_ENDPOINT_URL_S3=https://two.test",
                "https://two.test/b/",
            ),
            ("b", "AWS_ENDPOINT_URL=one.test:9000", "AWS_ENDPOINT_URL must give an http:// or https:// URL"),
            ("b", "AWS_REGION=other.test/", "AWS_REGION is not a region"),
        ] {
            let variable = |name: &str| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|(known, _)| *known == name).map(|(_, value)| value.to_owned())
            };
            let found = match address(bucket, variable) {
                Ok(address) => address.base_url().to_string(),
                Err(error) => error.to_string(),
            };
            assert_eq!(found, want);
        }
    }
}
