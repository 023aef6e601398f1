//! The id of a call, and the digest of an idempotency key.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::InvalidId;
use crate::units::Timestamp;

const DIGITS: usize = 32;
const RANDOM_BITS: u32 = 80;

/// A call. It is also the id of each invocation that the call makes, so a function can recognize a repetition. The first
/// 48 bits are the time of acceptance in milliseconds, so later calls have greater ids. The rest is random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CallId(pub u128);

impl CallId {
    pub fn new(now: Timestamp, random: u128) -> Self {
        CallId(u128::from(now.0) << RANDOM_BITS | random >> (u128::BITS - RANDOM_BITS))
    }

    /// A new id that is greater than this one if both have the same time. At least 64 of its bits are random.
    #[must_use]
    pub fn followed_by(self, now: Timestamp, random: u128) -> Self {
        let new = CallId::new(now, random >> 1);
        if new.0 >> RANDOM_BITS == self.0 >> RANDOM_BITS { CallId(self.0 + 1 + (random >> 64)) } else { new }
    }
}

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for CallId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        let digits = Some(text).filter(|text| text.len() == DIGITS && text.bytes().all(is_digit));
        digits.and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(CallId).ok_or_else(|| InvalidId {
            kind: "invocation id",
            text: text.chars().take(2 * DIGITS).collect(),
            rule: "expected 32 hexadecimal digits in lower case",
        })
    }
}

/// The digest of an account, a function and an `Idempotency-Key` or `Ordering-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyDigest(pub u128);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ordered_by_time_and_parse() {
        let early = CallId::new(Timestamp(1), u128::MAX);
        let late = CallId::new(Timestamp(2), 0);
        assert!(early < late);
        let same_time = late.followed_by(Timestamp(2), 0);
        assert!(late < same_time && same_time < same_time.followed_by(Timestamp(2), u128::MAX));
        for id in [early, late] {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        for text in ["", "1", &"F".repeat(32), &"0".repeat(33), "+0000000000000000000000000000001"] {
            assert!(text.parse::<CallId>().is_err(), "{text}");
        }
    }
}
