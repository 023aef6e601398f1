//! The HTTP client for a registry: whom it trusts, and where credentials go.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{AUTHORIZATION, HeaderMap, LOCATION};
use muster_core::with_causes;
use muster_outbound::trust::{self, CaFile};
use reqwest::{Client, Method, Response, redirect};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::time::timeout;
use url::Url;

use crate::error::RegistryError;
use crate::hosts::read_ca_file;

const CONNECT_LIMIT: Duration = Duration::from_secs(20);
/// A mirror may fetch a whole layer before it responds.
const RESPONSE_LIMIT: Duration = Duration::from_secs(60);
/// If a body pauses for this long, the connection hangs.
const STALL_LIMIT: Duration = Duration::from_secs(30);
const REDIRECTS_MAX: usize = 10;

/// Reads certificates, so it blocks.
pub(crate) fn client(ca_file: Option<&Path>) -> Result<Client, String> {
    let roots = trust::system_roots();
    let mut tls = trust::config(roots.clone()).with_no_client_auth();
    if let Some(file) = ca_file {
        tls.dangerous().set_certificate_verifier(Arc::new(Verifier::new(roots, read_ca_file(file)?)?));
    }
    muster_outbound::client()
        .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_LIMIT)
        .redirect(redirect::Policy::none())
        .tls_backend_preconfigured(tls)
        .build()
        .map_err(|error| with_causes(&error))
}

/// Sends a request and follows redirects. Only the server of `first` gets the `Authorization` header.
pub(crate) async fn send(
    client: &Client,
    method: &Method,
    first: &Url,
    headers: &HeaderMap,
) -> Result<Response, RegistryError> {
    let mut url = first.clone();
    for _ in 0..=REDIRECTS_MAX {
        let mut headers = headers.clone();
        if url.origin() != first.origin() {
            headers.remove(AUTHORIZATION);
        }
        let sending = client.request(method.clone(), url.clone()).headers(headers).send();
        let response = timeout(RESPONSE_LIMIT, sending)
            .await
            .map_err(|_| failed(&url, format!("no response within {RESPONSE_LIMIT:?}")))?
            .map_err(|error| broken(&url, error))?;
        if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
            return Ok(response);
        }
        let location = response.headers().get(LOCATION).and_then(|value| url.join(value.to_str().ok()?).ok());
        url = location.ok_or_else(|| failed(&url, "a redirect has no valid `Location`".to_owned()))?;
    }
    Err(RegistryError::permanent(format!("{} redirects more than {REDIRECTS_MAX} times", server(first))))
}

/// The next part of a body.
pub(crate) async fn chunk(response: &mut Response) -> Result<Option<bytes::Bytes>, RegistryError> {
    match timeout(STALL_LIMIT, response.chunk()).await {
        Ok(chunk) => chunk.map_err(|error| broken(response.url(), error)),
        Err(_elapsed) => Err(failed(response.url(), format!("nothing has arrived for {STALL_LIMIT:?}"))),
    }
}

/// A whole body of at most `bytes_max`.
pub(crate) async fn body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, RegistryError> {
    let mut body = Vec::new();
    while let Some(chunk) = chunk(&mut response).await? {
        if body.len() + chunk.len() > bytes_max {
            let server = server(response.url());
            return Err(RegistryError::permanent(format!(
                "a response of {server} has more than {bytes_max} bytes"
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// A URL as messages name it. The rest of it may be a signature that grants access.
pub(crate) fn server(url: &Url) -> String {
    url.origin().ascii_serialization()
}

fn broken(url: &Url, error: reqwest::Error) -> RegistryError {
    let why = with_causes(&error.without_url());
    let remedy = match &why {
        why if why.contains("UnknownIssuer") || why.contains("CaUsedAsEndEntity") => {
            ". If it has a private CA, set `ca_file` in `engine.registry_hosts`"
        }
        why if why.contains("InvalidContentType") => {
            ". If it has no TLS, set `plain_http` in `engine.registry_hosts`"
        }
        _ => "",
    };
    failed(url, why + remedy)
}

fn failed(url: &Url, why: String) -> RegistryError {
    RegistryError::temporary(format!(
        "{}: {}",
        server(url),
        muster_outbound::rule().explain(url.as_str(), why)
    ))
}

/// Trusts the system's roots and a `ca_file`. Unlike rustls, and like Docker, it lets a server present a certificate of
/// that file even if it is marked as a CA: `openssl req -x509` makes such certificates.
#[derive(Debug)]
struct Verifier {
    usual: Arc<WebPkiServerVerifier>,
    listed: Vec<CertificateDer<'static>>,
}

impl Verifier {
    fn new(mut roots: RootCertStore, file: CaFile) -> Result<Verifier, String> {
        roots.extend(file.roots.roots);
        let usual =
            WebPkiServerVerifier::builder_with_provider(roots.into(), trust::provider().into()).build();
        Ok(Verifier { usual: usual.map_err(|error| error.to_string())?, listed: file.certificates })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.usual.verify_server_cert(own, intermediates, name, ocsp, now) {
            // The dates are checked before the mark, and the name after it.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(why)))
                if format!("{why:?}").contains("CaUsedAsEndEntity")
                    && self.listed.iter().any(|listed| listed.as_ref() == own.as_ref()) =>
            {
                rustls::client::verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
