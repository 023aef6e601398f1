//! Ranges of versions, as PEP 440, Poetry and npm write them. Only the numbers of a version count.

use std::cmp::Ordering;

const OPERATORS: [&str; 12] = ["===", "==", "!=", "<=", ">=", "~=", "<", ">", "=", "~", "^", ""];

/// Alternatives, each with bounds that must all hold.
#[derive(Clone, Debug)]
pub(super) struct Range(Vec<Vec<Bound>>);

#[derive(Clone, Debug)]
struct Bound {
    operator: &'static str,
    version: Vec<u64>,
    has_wildcard: bool,
}

impl Range {
    pub(super) fn parse(text: &str) -> Option<Range> {
        let alternatives = text.split('|').filter(|part| !part.is_empty() || text.is_empty());
        alternatives.map(bounds).collect::<Option<_>>().map(Range)
    }

    pub(super) fn allows(&self, version: &[u64]) -> bool {
        self.0.iter().any(|bounds| bounds.iter().all(|bound| bound.allows(version)))
    }

    /// The version, if the range names just one, such as `3.12` or `v20.1.0`.
    pub(super) fn pinned(&self) -> Option<&[u64]> {
        let [bounds] = &self.0[..] else { return None };
        let [bound] = &bounds[..] else { return None };
        bound.operator.trim_matches('=').is_empty().then_some(&bound.version)
    }
}

impl Bound {
    fn allows(&self, version: &[u64]) -> bool {
        let given = self.version.len();
        let up_to = |parts: usize| -> Ordering {
            let padded =
                |numbers: &[u64]| Vec::from_iter((0..parts).map(|at| numbers.get(at).copied().unwrap_or(0)));
            padded(version).cmp(&padded(&self.version))
        };
        let exactly = up_to(if self.has_wildcard { given } else { given.max(version.len()) });
        let fixed = match self.operator {
            "<" => return exactly.is_lt(),
            ">" => return exactly.is_gt(),
            "!=" => return exactly.is_ne(),
            "<=" => return up_to(given).is_le(),
            ">=" => 0,
            "~=" => given.saturating_sub(1),
            "~" => given.min(2),
            "^" => self.version.iter().position(|number| *number != 0).map_or(given, |at| at + 1),
            _ => given,
        };
        exactly.is_ge() && up_to(fixed).is_eq()
    }
}

/// The numbers with which a version begins.
pub(super) fn numbers(version: &str) -> Vec<u64> {
    let numeric = version
        .trim()
        .trim_start_matches('v')
        .split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    numeric.take(1).flat_map(|start| start.split('.')).map_while(|part| part.parse().ok()).collect()
}

/// The first `parts` numbers of a version.
pub(super) fn dotted(version: &[u64], parts: usize) -> String {
    Vec::from_iter(version.iter().take(parts).map(u64::to_string)).join(".")
}

fn bounds(text: &str) -> Option<Vec<Bound>> {
    let text =
        text.split_once(" - ").map_or_else(|| text.to_owned(), |(from, to)| format!(">={from} <={to}"));
    let (mut found, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let operator = OPERATORS.into_iter().find(|operator| rest.starts_with(operator))?;
        let after = rest[operator.len()..].trim_start();
        let (word, more) = after.split_once([' ', ',']).unwrap_or((after, ""));
        let version = numbers(word);
        if version.is_empty() && !["*", "x", "X"].contains(&word) {
            return None;
        }
        found.push(Bound { operator, version, has_wildcard: word.ends_with(['*', 'x', 'X']) });
        rest = more.trim_start_matches([' ', ',']);
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_all_three_dialects() {
        for (range, inside, outside) in [
            (">= 3.10, <4.0", "3.11.7", "3.9.1"),
            (">3.11", "3.11.7", "3.11.0"),
            ("~=3.10", "3.13.0rc1", "4"),
            ("~=3.10.2", "3.10.9", "3.11"),
            ("==3.12.*", "3.12.1", "3.11"),
            (">=3.8,!=3.9.*", "3.10", "3.9.2"),
            ("^0.2.3", "0.2.9", "0.3"),
            ("~20.1", "v20.1.5", "20.2"),
            ("^18.2 || 22.x", "22.3.0", "20.0.0"),
            ("16 - 20", "20.9.0", "21"),
        ] {
            let parsed = Range::parse(range).unwrap();
            assert!(parsed.allows(&numbers(inside)) && !parsed.allows(&numbers(outside)), "{range}");
        }
        assert!(["", "*"].iter().all(|any| Range::parse(any).unwrap().allows(&[1])));
        assert!(Range::parse("pypy3.9").is_none() && Range::parse(">=").is_none());
    }
}
