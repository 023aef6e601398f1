//! Exact decimal numbers for prices and money.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Decimals that a [`Decimal`] has.
const DECIMALS: usize = 12;
const ONE: u128 = 10_u128.pow(12);
/// The largest number in a plan or a budget. With it, no product in a statement overflows.
const WHOLE_MAX: u128 = 1_000_000_000;

/// A number that is not negative, with 12 decimals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Decimal(u128);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a number from 0 to {WHOLE_MAX} with at most {DECIMALS} decimals, in quotes, such as \"0.20\""
)]
pub struct InvalidDecimal;

impl Decimal {
    pub const ZERO: Decimal = Decimal(0);

    /// The number in units of 10⁻¹².
    pub const fn trillionths(self) -> u128 {
        self.0
    }

    pub const fn from_trillionths(units: u128) -> Self {
        Decimal(units)
    }

    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    #[must_use]
    pub const fn minus(self, other: Decimal) -> Decimal {
        Decimal(self.0.saturating_sub(other.0))
    }

    #[must_use]
    pub const fn plus(self, other: Decimal) -> Decimal {
        Decimal(self.0.saturating_add(other.0))
    }

    #[must_use]
    pub const fn times(self, count: u64) -> Decimal {
        Decimal(self.0.saturating_mul(count as u128))
    }
}

/// An amount of money, which is negative for a credit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Amount(i128);

impl Amount {
    pub const ZERO: Amount = Amount(0);

    pub(super) const fn from_trillionths(units: i128) -> Self {
        Amount(units)
    }

    /// The amount in units of 10⁻¹².
    pub const fn trillionths(self) -> i128 {
        self.0
    }

    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }
}

impl From<Decimal> for Amount {
    fn from(decimal: Decimal) -> Self {
        Amount(i128::try_from(decimal.0).expect("amounts are far smaller"))
    }
}

impl std::ops::Add for Amount {
    type Output = Amount;

    fn add(self, other: Amount) -> Amount {
        Amount(self.0 + other.0)
    }
}

impl std::ops::Sub for Amount {
    type Output = Amount;

    fn sub(self, other: Amount) -> Amount {
        Amount(self.0 - other.0)
    }
}

impl std::iter::Sum for Amount {
    fn sum<I: Iterator<Item = Amount>>(amounts: I) -> Amount {
        Amount(amounts.map(|amount| amount.0).sum())
    }
}

impl FromStr for Amount {
    type Err = InvalidDecimal;

    fn from_str(text: &str) -> Result<Self, InvalidDecimal> {
        let amount = |text: &str| text.parse().map(|decimal: Decimal| Amount::from(decimal).0);
        text.strip_prefix('-')
            .map_or_else(|| amount(text), |text| amount(text).map(|value| -value))
            .map(Amount)
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{}", digits(self.0.unsigned_abs(), DECIMALS))
    }
}

impl std::iter::Sum for Decimal {
    fn sum<I: Iterator<Item = Decimal>>(numbers: I) -> Decimal {
        Decimal(numbers.map(|number| number.0).sum())
    }
}

impl FromStr for Decimal {
    type Err = InvalidDecimal;

    fn from_str(text: &str) -> Result<Self, InvalidDecimal> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if !digits(whole) || !digits(fraction) || fraction.len() > DECIMALS || whole.len() > 2 * DECIMALS {
            return Err(InvalidDecimal);
        }
        let whole: u128 = whole.parse().map_err(|_| InvalidDecimal)?;
        let fraction: u128 = format!("{fraction:0<DECIMALS$}").parse().map_err(|_| InvalidDecimal)?;
        let number = whole * ONE + fraction;
        if number > WHOLE_MAX * ONE { Err(InvalidDecimal) } else { Ok(Decimal(number)) }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&digits(self.0, DECIMALS))
    }
}

/// `units` of 10^-`decimals` as a decimal number, without zeros at the end.
pub fn digits(units: u128, decimals: usize) -> String {
    let mut text = format!("{units:0>width$}", width = decimals + 1);
    text.insert(text.len() - decimals, '.');
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_can_be_negative() {
        for (text, shown) in [("-12.50", "-12.5"), ("3", "3"), ("-0", "0")] {
            assert_eq!(text.parse::<Amount>().unwrap().to_string(), shown);
        }
        assert!("--1".parse::<Amount>().is_err() && "-".parse::<Amount>().is_err());
    }

    #[test]
    fn texts_are_exact() {
        for (text, shown) in [
            ("0", "0"),
            ("0.20", "0.2"),
            ("0.0000166667", "0.0000166667"),
            ("0.000000000001", "0.000000000001"),
            ("1000000000", "1000000000"),
            ("100", "100"),
            ("007.50", "7.5"),
        ] {
            assert_eq!(text.parse::<Decimal>().unwrap().to_string(), shown, "{text}");
        }
        for wrong in [
            "",
            ".",
            "1.",
            ".5",
            "-1",
            "+1",
            "1e3",
            "1,5",
            "0.0000000000001",
            "1000000001",
            "1000000000.1",
            "٣",
        ] {
            assert_eq!(wrong.parse::<Decimal>(), Err(InvalidDecimal), "{wrong}");
        }
    }
}
