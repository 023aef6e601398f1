//! The disaster drill, with the configuration that `muster-node install` writes.
