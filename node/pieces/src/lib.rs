//! Stores large directories so that equal content is sent and kept once.
//!
//! A directory is a tar, divided between its entries into *parts*. A [`Cutter`] divides each part into *pieces* at places that
//! depend on the content. A piece is compressed, and is named by the SHA-256 of the result. A [`Manifest`] lists the pieces,
//! a [`Reader`] joins them, and [`CountedPieces`] says how many bytes a manifest adds to those before it.
//!
//! **Invariant.** This crate opens no file, so the CLI and the node can both use it.

mod content;
mod manifest;
mod tally;

use std::io;

use muster_core::ids::PackageDigest;
use sha2::{Digest, Sha256};

pub use self::content::{Cutter, Reader, compress, decompress};
pub use self::manifest::{
    CONTENT_BYTES_MAX, InvalidManifest, MANIFEST_BYTES_MAX, Manifest, PIECE_BYTES_MAX, Piece,
};
pub use self::tally::CountedPieces;

/// The limit on the unpacked size of a package: a gzip of a gigabyte can contain a terabyte of zeros.
pub const UNPACKED_BYTES_MAX: u64 = 8 << 30;

/// Where pieces are kept.
pub trait Store {
    /// The file of a piece, checked against its digest.
    ///
    /// # Errors
    /// If the piece is missing or damaged.
    fn read(&mut self, piece: Piece) -> io::Result<Vec<u8>>;

    /// # Errors
    /// If the file cannot be written.
    fn write(&mut self, digest: PackageDigest, file: &[u8]) -> io::Result<()>;
}

pub fn digest_of(bytes: &[u8]) -> PackageDigest {
    PackageDigest(Sha256::digest(bytes).into())
}
