//! The binaries of this package, run as processes.

mod adapter;
mod cli;
mod dev;
mod node;
