//! Functions with `serve_without_quorum`.
