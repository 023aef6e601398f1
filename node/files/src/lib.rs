//! Files that users bring: [`text`] in the encodings of their editors, and a [`program`] that may not run. Files that
//! Muster writes: their [`atomic`] replacement, and the [`environment`] of a package.
//!
//! **Invariant.** This crate has no dependencies, so the CLI, the node, the sandbox and the adapter can all use it.

pub mod atomic;
pub mod environment;
pub mod program;
#[cfg(unix)]
pub mod shared_memory;
pub mod text;
