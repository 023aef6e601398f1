//! Enforces the rules in `docs/reference/compatibility.md#rust-crates`.
//!
//! Each file in `golden/` uses all that a release has added to the Rust API, and passes by compiling. Nothing calls its
//! functions, so no code is generated for them.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

#[rustfmt::skip]
#[expect(unused, deprecated, clippy::all, reason = "generated, and only type-checked")]
#[path = "golden/3cc5843.rs"]
mod release_3cc5843;
#[rustfmt::skip]
#[expect(unused, clippy::all, reason = "generated, and only type-checked")]
#[path = "golden/75e0889.rs"]
mod release_75e0889;
#[rustfmt::skip]
#[expect(unused, clippy::all, reason = "generated, and only type-checked")]
#[path = "golden/0a340d4e.rs"]
mod release_0a340d4e;
#[rustfmt::skip]
#[expect(unused, clippy::all, reason = "generated, and only type-checked")]
#[path = "golden/4ca9bc7e.rs"]
mod release_4ca9bc7e;
mod sealed;
