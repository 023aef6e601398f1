//! Durations and sizes as people write them: a [`duration`] in a flag, header or label, and values with [`units`] in TOML
//! and JSON files. Both have the same spellings, except that a string in a file needs a unit.

mod amount;
pub mod duration;
pub mod units;

pub use amount::Fault;
