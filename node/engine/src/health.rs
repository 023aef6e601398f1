//! The result of a function's `health_command`.

use std::time::Duration;

pub const CHECK_LIMIT: Duration = muster_sandbox::CHECK_LIMIT;
/// Of the output of a check, only this much is read.
pub(crate) const OUTPUT_MAX_BYTES: u64 = 64 << 10;
const QUOTED_MAX_CHARS: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    Passed,
    /// How, with the last line of its output.
    Failed(String),
    /// The engine could not run the check, which says nothing about the instance.
    Unknown,
}

impl Health {
    /// `code`: `None` if the check was ended.
    pub(crate) fn of(code: Option<i64>, output: &[u8]) -> Health {
        let how = match code {
            Some(0) => return Health::Passed,
            Some(code) => format!("it exited with code {code}"),
            None => format!("it was killed, or took more than {} s", CHECK_LIMIT.as_secs()),
        };
        let output = String::from_utf8_lossy(output);
        let last = output.trim().lines().last();
        Health::Failed(last.map_or_else(|| how.clone(), |line| format!("{how}: {line:.QUOTED_MAX_CHARS$}")))
    }
}
