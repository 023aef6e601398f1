//! Currencies and their smallest units.

use serde::{Deserialize, Serialize};

use super::Amount;

/// The code of a currency, such as `EUR`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Currency([u8; 3]);

impl Currency {
    pub(super) const EURO: Currency = Currency(*b"EUR");

    /// `None` unless the text has three letters, in any case.
    pub fn new(text: &str) -> Option<Self> {
        let code: [u8; 3] = text.as_bytes().try_into().ok()?;
        let capitals = code.map(|letter| letter.to_ascii_uppercase());
        capitals.iter().all(u8::is_ascii_uppercase).then_some(Currency(capitals))
    }

    /// The decimals of its smallest unit, by ISO 4217. Two for a code that the standard does not have.
    fn decimals(self) -> u32 {
        match &self.0 {
            b"BIF" | b"CLP" | b"DJF" | b"GNF" | b"ISK" | b"JPY" | b"KMF" | b"KRW" | b"PYG" => 0,
            b"RWF" | b"UGX" | b"UYI" | b"VND" | b"VUV" | b"XAF" | b"XOF" | b"XPF" => 0,
            b"BHD" | b"IQD" | b"JOD" | b"KWD" | b"LYD" | b"OMR" | b"TND" => 3,
            b"CLF" | b"UYW" => 4,
            _ => 2,
        }
    }

    /// Rounds half away from zero to the smallest unit.
    pub fn round(self, amount: Amount) -> Amount {
        let unit = 10_i128.pow(12 - self.decimals());
        let exact = amount.trillionths();
        Amount::from_trillionths((exact + exact.signum() * unit / 2) / unit * unit)
    }

    /// An amount as an invoice has it: [rounded](Self::round), with all of the currency's decimals.
    pub fn rounded(self, amount: Amount) -> String {
        let decimals = self.decimals();
        let rounded = self.round(amount).trillionths();
        let units = rounded.unsigned_abs() / 10_u128.pow(12 - decimals);
        let per_whole = 10_u128.pow(decimals);
        let sign = if rounded < 0 { "-" } else { "" };
        match decimals as usize {
            0 => format!("{sign}{units}"),
            width => format!("{sign}{}.{:0width$}", units / per_whole, units % per_whole),
        }
    }
}

impl std::fmt::Display for Currency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|letter| write!(f, "{}", char::from(*letter)))
    }
}

impl std::fmt::Debug for Currency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_has_three_letters_in_any_case() {
        for text in ["EUR", "eur", "Eur"] {
            assert_eq!(Currency::new(text), Some(Currency::EURO), "{text}");
        }
        for text in ["", "eu", "euro", "eu1", "€"] {
            assert_eq!(Currency::new(text), None, "{text}");
        }
    }

    #[test]
    fn totals_are_rounded_to_the_smallest_unit() {
        for (code, exact, rounded) in [
            ("EUR", "12.5", "12.50"),
            ("EUR", "0.004999999", "0.00"),
            ("USD", "0.005", "0.01"),
            ("USD", "-2.345", "-2.35"),
            ("USD", "-0.001", "0.00"),
            ("JPY", "1234.5", "1235"),
            ("KWD", "0.9995", "1.000"),
            ("ABC", "1", "1.00"),
        ] {
            assert_eq!(
                Currency::new(code).unwrap().rounded(exact.parse().unwrap()),
                rounded,
                "{exact} {code}"
            );
        }
    }
}
