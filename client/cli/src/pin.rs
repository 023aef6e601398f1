//! `muster login --pin`: fetches the certificate of a cluster's authority, of which the user knows the hash.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_outbound::trust;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use sha2::{Digest, Sha256};

use super::failure::Failure;

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// The SHA-256 of a certificate in DER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pin([u8; 32]);

impl Pin {
    /// The certificate in PEM, from the first node that shows it. Anyone can show it, so this proves nothing about the node.
    pub(super) async fn fetch(self, urls: &[String], timeout: Option<Duration>) -> Result<String, Failure> {
        if let Some(url) = urls.iter().find(|url| !url.starts_with("https://")) {
            return Err(Failure::Usage(format!("--pin needs addresses with https://, and {url} has none")));
        }
        let limit = timeout.unwrap_or(HANDSHAKE_LIMIT);
        let mut attempts: FuturesUnordered<_> =
            urls.iter().map(|url| async move { (url, chain_of(url, limit).await) }).collect();
        let mut message =
            "cannot log in: no node has a certificate with this pin, so the key was not sent".to_owned();
        while let Some((url, chain)) = attempts.next().await {
            let why = match chain {
                Ok(chain) => match chain.iter().find(|shown| Sha256::digest(shown)[..] == self.0) {
                    Some(certificate) => return Ok(pem(certificate)),
                    None => {
                        "it has another authority. `muster-node doctor` on its host prints the pin".to_owned()
                    }
                },
                Err(why) => why,
            };
            message += &format!("\n  {url}: {why}");
        }
        Err(Failure::failed(message))
    }
}

impl FromStr for Pin {
    type Err = &'static str;

    /// Also reads the fingerprints of OpenSSL, which have colons and upper case.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.strip_prefix("sha256:").unwrap_or(text).replace(':', "");
        let hash = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok().and_then(|hash| hash.try_into().ok());
        hash.map(Pin)
            .ok_or("expected `sha256:` and 64 hexadecimal digits, as `muster-node doctor` prints them")
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER_PERMISSIVE.encode(&self.0))
    }
}

/// The certificates that a server shows, or why there are none.
async fn chain_of(url: &str, limit: Duration) -> Result<Vec<Vec<u8>>, String> {
    let recorder = Arc::new(Recorder::default());
    let mut tls = trust::config(RootCertStore::empty()).with_no_client_auth();
    tls.dangerous().set_certificate_verifier(Arc::clone(&recorder) as _);
    let client = muster_outbound::client().tls_backend_preconfigured(tls).timeout(limit).build();
    let refused = client.map_err(|error| error.to_string())?.get(url).send().await.err();
    let chain = std::mem::take(&mut *recorder.0.lock());
    match refused {
        Some(error) if chain.is_empty() => {
            let causes =
                std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
            Err(causes.last().map(ToString::to_string).unwrap_or_default())
        }
        _ => Ok(chain),
    }
}

fn pem(certificate: &[u8]) -> String {
    let lines: String = certificate.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Keeps a server's certificates, and refuses them. So no request is ever sent.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<Vec<u8>>>);

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        *self.0.lock() = intermediates.iter().chain([end_entity]).map(|shown| shown.to_vec()).collect();
        Err(CertificateError::UnknownIssuer.into())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::UnknownIssuer.into())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::UnknownIssuer.into())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        trust::provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_is_read_in_both_spellings() {
        let digits = "ab".repeat(32);
        for good in [format!("sha256:{digits}"), ["AB"; 32].join(":")] {
            assert_eq!(good.parse::<Pin>().unwrap().to_string(), digits);
        }
        for bad in ["", "sha256:", &digits[2..], &format!("sha1:{digits}"), &digits.replace('a', "z")] {
            assert!(bad.parse::<Pin>().is_err(), "{bad}");
        }
    }
}
