//! The text of errors.

use std::error::Error;
use std::iter::successors;

/// An error and its causes, separated by colons.
pub fn with_causes(error: &dyn Error) -> String {
    let causes: Vec<String> =
        successors(Some(error), |error| (*error).source()).map(ToString::to_string).collect();
    causes.join(": ")
}
