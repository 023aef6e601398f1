//! Enforces the rules in `docs/reference/compatibility.md#rust-crates`.
//!
//! Each file in `golden/` uses the whole Rust API of a release, and passes by compiling. Nothing calls its functions, so no
//! code is generated for them.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

#[rustfmt::skip]
#[expect(unused, deprecated, clippy::all, reason = "generated, and only type-checked")]
#[path = "golden/3cc5843.rs"]
mod release_3cc5843;
mod sealed;
