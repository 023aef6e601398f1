//! Small tools that several crates of the node share. They touch the operating system or a clock's format, so they are not
//! in `muster-core`.

pub mod disk;
pub mod names;
pub mod random;
pub mod shares;
pub mod time;
pub mod turns;
