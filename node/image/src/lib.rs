//! Container images and packages as files. The engines and `muster build` use this crate.
//!
//! [`tarball`] reads untrusted packages within limits, and [`tar_reader`] layers and imports of volumes.
//! [`image_archive`] finds and checks the images in an archive.
//! [`program_image`] builds an image from a [`package`], the [`adapter`], and the interpreter and libraries that
//! [`host_runtime`] collects. [`start`] and [`environment`] have what a program gets at its start. [`linkage`] finds the
//! interpreters that a package was built for.
//!
//! **Invariant.** This crate starts no container and depends on no engine, async runtime or Linux-only crate.

pub mod adapter;
pub mod compression;
pub mod environment;
pub mod host_runtime;
pub mod image_archive;
pub mod linkage;
pub mod package;
pub mod program_image;
pub mod start;
pub mod tar_reader;
pub mod tarball;

pub use image_archive::measure;
pub use program_image::build_image;
pub use tarball::{PackageError, UnpackedSize};
