//! The certificate authorities that outgoing TLS connections trust.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

/// Why a CA file cannot be used. The caller names the file.
#[derive(Debug, thiserror::Error)]
pub enum CaFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("it is not in PEM format: {0}")]
    Pem(pem::Error),
    #[error("it contains no certificate in PEM format")]
    Empty,
    #[error("it has OpenSSL's form `TRUSTED CERTIFICATE`: convert it with `openssl x509 -in FILE`")]
    TrustedForm,
    #[error("it contains an invalid certificate: {0}")]
    Invalid(rustls::Error),
}

/// The certificates of a PEM file. There is at least one, and all of them are among the `roots`.
#[derive(Debug)]
pub struct CaFile {
    pub certificates: Vec<CertificateDer<'static>>,
    pub roots: RootCertStore,
}

impl CaFile {
    pub fn read(file: &Path) -> Result<CaFile, CaFileError> {
        let text = muster_files::text::read_ascii(file)?;
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
        let certificates = certificates.map_err(CaFileError::Pem)?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone()).map_err(CaFileError::Invalid)?;
        }
        if !roots.is_empty() {
            Ok(CaFile { certificates, roots })
        } else if String::from_utf8_lossy(&text).contains("BEGIN TRUSTED CERTIFICATE") {
            Err(CaFileError::TrustedForm)
        } else {
            Err(CaFileError::Empty)
        }
    }
}

/// Reads the system's authorities, which takes milliseconds. Those that cannot be parsed are skipped. If none is left,
/// every server's certificate is refused.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// The cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "it has no post-quantum key exchange, but the alternative would be a second library beside ring"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// TLS 1.2 and 1.3 to servers whose certificates lead to `roots`.
pub fn config(roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_file_is_used_completely_or_refused() {
        let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let good = made.cert.pem();
        let key = made.signing_key.serialize_pem();
        let block = |text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, want) in [
            (format!("# A bundle\n{good}{key}{good}"), Ok(2)),
            (format!("\u{feff}{}", good.replace('\n', "\r\n")), Ok(1)),
            (format!("{good}\u{feff}{good}"), Ok(2)),
            (good.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), Err("openssl x509")),
            (String::new(), Err("no certificate")),
            (key, Err("no certificate")),
            (block("%"), Err("not in PEM format")),
            (good + &block("AA=="), Err("invalid certificate")),
        ] {
            std::fs::write(&file, &text).unwrap();
            match (CaFile::read(file.path()), want) {
                (Ok(read), Ok(count)) => assert_eq!([read.certificates.len(), read.roots.len()], [count; 2]),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (got, _) => panic!("{text}: {got:?}"),
            }
        }
    }
}
