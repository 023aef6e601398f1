//! Whether the clock is synchronized, and how far it is from that of another node.

use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use nix::libc;

use super::{Outcome, Subject};

/// The kernel's bound on the clock's error stays at this value while no daemon corrects it. `timedatectl` has the same test.
const UNSYNCHRONIZED_MICROS: libc::c_long = 16_000_000;
/// The header `Date` has whole seconds, so smaller differences cannot be measured.
const SKEW_NOTICED: Duration = Duration::from_secs(2);
/// From here on, nodes refuse each other's certificates and log entries.
const SKEW_FATAL: Duration = Duration::from_secs(24 * 3600);

pub(super) const REMEDY: &str =
    "Run NTP on every host, for example chrony or systemd-timesyncd. A container has the clock of its host";

pub(super) fn check(_: &Subject) -> Vec<Outcome> {
    vec![match max_error_micros() {
        Ok(micros) if micros < UNSYNCHRONIZED_MICROS => Outcome::Passed("the clock is synchronized".into()),
        Ok(_) => Outcome::warning(
            "the clock is not synchronized, so schedules and recorded times may drift",
            REMEDY,
        ),
        Err(error) => {
            Outcome::Skipped(format!("the kernel does not say whether it is synchronized: {error}"))
        }
    }]
}

/// Judges the time that a node has reported between `asked` and `answered`. `None` if the clocks agree.
pub(super) fn compare(
    node: &str,
    theirs: SystemTime,
    asked: SystemTime,
    answered: SystemTime,
) -> Option<Outcome> {
    let (skew, direction) = match theirs.duration_since(answered) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(_) => (asked.duration_since(theirs + Duration::from_secs(1)).ok()?, "behind"),
    };
    let problem = format!("the clock of {node} is {} s {direction} this host's", skew.as_secs());
    (skew >= SKEW_NOTICED).then(|| Outcome::finding(skew > SKEW_FATAL, problem, REMEDY))
}

#[expect(unsafe_code, reason = "neither nix nor rustix has `adjtimex`")]
fn max_error_micros() -> nix::Result<libc::c_long> {
    // SAFETY: `timex` has only integers, so zeros are valid. With `modes` 0, the call only fills it in.
    let (result, state) = unsafe {
        let mut state: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut state), state)
    };
    Errno::result(result).map(|_| state.maxerror)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_skew_that_a_slow_response_cannot_explain_is_reported() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        for (theirs, want) in [
            (99_998, "none"),
            (100_004, "none"),
            (100_006, "none"),
            (99_997, "warning"),
            (100_007, "warning"),
            (0, "failure"),
            (200_000, "failure"),
        ] {
            let got = match compare("a", at(theirs), at(100_000), at(100_005)) {
                None => "none",
                Some(Outcome::Failure(_)) => "failure",
                Some(_) => "warning",
            };
            assert_eq!(got, want, "{theirs}");
        }
    }
}
