//! Which certificates are accepted from `https://` nodes.

use std::error::Error as StdError;
use std::io;
use std::path::Path;

use muster_outbound::trust::{self, CaFile};
use rustls::{CertificateError, ClientConfig, RootCertStore};

use crate::Error;

/// Trusts the authorities in `ca_file`, or else those of the system. The system's are loaded only if a node is
/// `secured`: this takes milliseconds, and some systems have none.
pub(crate) fn config(ca_file: Option<&Path>, secured: bool) -> Result<ClientConfig, Error> {
    let roots = match ca_file {
        Some(file) => CaFile::read(file).map_err(|error| refused(file, &error))?.roots,
        None if secured => trust::system_roots(),
        None => RootCertStore::empty(),
    };
    Ok(trust::config(roots).with_no_client_auth())
}

/// Whether a connection failed because no trusted authority has signed the node's certificate. This includes
/// self-signed certificates.
pub(crate) fn is_unknown_issuer(error: &(dyn StdError + 'static)) -> bool {
    match cause(error) {
        // A bad signature: a trusted authority has the issuer's name, but another key.
        Some(rustls::Error::InvalidCertificate(error)) => {
            matches!(error, CertificateError::UnknownIssuer | CertificateError::BadSignature)
        }
        _ => false,
    }
}

/// Whether a connection failed because the other side does not speak TLS.
pub(crate) fn is_plain_text(error: &(dyn StdError + 'static)) -> bool {
    matches!(cause(error), Some(rustls::Error::InvalidMessage(_)))
}

fn cause<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref() {
            return Some(error);
        }
        // The source of an `io::Error` is not the error that it contains, but the source of that one.
        next = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn refused(file: &Path, why: &dyn std::fmt::Display) -> Error {
    Error::invalid(format!("the CA file {}", file.display()), why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_a_ca_file_without_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        for text in ["", "certificates", "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n"] {
            std::fs::write(&file, text).unwrap();
            let error = config(Some(&file), true).unwrap_err().to_string();
            assert!(error.contains("ca.pem"), "{error}");
        }
        assert!(config(Some(&dir.path().join("none")), false).is_err());
        assert!(config(None, false).is_ok());
    }
}
