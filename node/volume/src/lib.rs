//! The files of volumes. Everything here blocks, and knows nothing of the cluster.
//!
//! A [`LocalCopy`] is a volume on this host's disk: a directory, or an [`image`] of a file system that enforces its size. A
//! [`Capture`] reads it into a [`Draft`], and so does [`import`] with an archive. A draft is a [`tree`] of entries, whose new
//! blocks are in a temporary file. [`Draft::store`] turns it into a [`Snapshot`], which [`Snapshot::restore`] and
//! [`Snapshot::export`] read. A [`TrialVolume`] shows whether copies can be made. A [`Listing`] shows cheaply that no file has
//! changed since a capture. [`served`] has the images whose blocks `muster_block` keeps.
//!
//! **Invariant.** A tenant controls the files, and the node may be root. So no link is followed, no special file is opened, and
//! every count and size has a limit.

mod archive;
mod capture;
mod copy;
mod draft;
mod filling;
mod holes;
pub mod image;
mod layout;
mod listing;
mod packs;
mod restore;
pub mod served;
mod snapshot;
mod sync;
pub mod tree;
mod trial;

pub use self::archive::{import, import_upload, seed};
pub use self::capture::{Capture, Stamps};
pub use self::copy::{CopyDir, LocalCopy, Marker};
pub use self::draft::Draft;
pub use self::listing::Listing;
pub use self::packs::Store;
pub use self::restore::Owners;
pub use self::snapshot::{Snapshot, StoredSnapshot};
pub use self::trial::TrialVolume;

#[cfg(test)]
mod tests;
