//! A cluster that was restored with `--paused`.
