//! Which members respond.
