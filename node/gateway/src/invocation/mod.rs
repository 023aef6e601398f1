//! One invocation on its entry node.

pub(crate) mod background;
pub(crate) mod background_request;
pub(crate) mod entry;
pub(crate) mod simulation;
