//! What a node identifies itself with to the others.
//!
//! The first certificate authority is derived from the secret that the founding nodes share. Its seed, and that of each
//! successor, is in the replicated state, so every member issues its own certificates.
//!
//! * `stored` keeps the seeds for the next start, and decides between them and `peer.secret_file`.
//! * `certificates` issues and renews the certificates.
//! * `readmission` brings the new seed to a node that has missed a rotation.

mod certificates;
pub mod readmission;
mod stored;

pub use certificates::{CertificateError, NodeCertificates};
pub use stored::{NotSaved, PeerKeys};
