//! A strict reader of Prometheus' text format. Panics with the line that breaks a rule.

use std::collections::{BTreeMap, BTreeSet};

/// A sample's name and labels.
pub(crate) type Series = (String, BTreeMap<String, String>);

/// A metric with all its samples, in the order of the text.
struct Family {
    name: String,
    kind: String,
    samples: Vec<(Series, f64)>,
}

/// Checks every line and returns all samples.
pub(crate) fn parse(text: &str) -> BTreeMap<Series, f64> {
    assert!(text.ends_with('\n'), "the last line is complete");
    let mut families: Vec<Family> = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').expect(line);
            let kind =
                lines.next().and_then(|next| next.strip_prefix(&format!("# TYPE {name} "))).expect(line);
            assert!(is_name(name) && !help.trim().is_empty(), "{line}");
            assert!(families.iter().all(|family| family.name != name), "a second family {name}");
            families.push(Family { name: name.to_owned(), kind: kind.to_owned(), samples: Vec::new() });
        } else {
            let family = families.last_mut().expect("a HELP line comes first");
            family.samples.push(sample(line));
        }
    }
    families.iter().for_each(check);
    let count: usize = families.iter().map(|family| family.samples.len()).sum();
    let all: BTreeMap<_, _> = families.into_iter().flat_map(|family| family.samples).collect();
    assert_eq!(all.len(), count, "a series appears twice");
    all
}

/// `name{label="value",…} number`
fn sample(line: &str) -> (Series, f64) {
    let (series, value) = line.rsplit_once(' ').expect(line);
    let (name, mut rest) = match series.split_once('{') {
        Some((name, labels)) => (name, labels.strip_suffix('}').expect(line)),
        None => (series, ""),
    };
    assert!(is_name(name), "{line}");
    let mut labels = BTreeMap::new();
    while !rest.is_empty() {
        let (label, after) = rest.split_once("=\"").expect(line);
        let (value, after) = quoted(after).expect(line);
        assert!(is_name(label) && !label.contains(':'), "{line}");
        assert_eq!(labels.insert(label.to_owned(), value), None, "{line}");
        rest = match after {
            "" => "",
            more => more.strip_prefix(',').filter(|next| !next.is_empty()).expect(line),
        };
    }
    ((name.to_owned(), labels), value.parse().expect(line))
}

/// The value up to the closing quotation mark, and what follows.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((value, &text[at + 1..])),
            '\\' => value.push(match characters.next()?.1 {
                'n' => '\n',
                escaped @ ('"' | '\\') => escaped,
                _ => return None,
            }),
            other => value.push(other),
        }
    }
    None
}

fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    text.chars().all(is_allowed) && text.starts_with(|c: char| !c.is_ascii_digit())
}

fn check(family: &Family) {
    let Family { name, kind, samples } = family;
    assert_eq!(kind == "counter", name.ends_with("_total"), "{name} is a {kind}");
    let suffixes: &[&str] = match kind.as_str() {
        "counter" | "gauge" => &[""],
        // The names of OpenFaaS do not fit their types.
        "untyped" if name.starts_with("gateway_") => &[""],
        "histogram" => &["_bucket", "_sum", "_count"],
        other => panic!("{name} has the unknown type {other}"),
    };
    for ((sample, _), value) in samples {
        let suffix = sample.strip_prefix(name.as_str()).unwrap_or("?");
        assert!(suffixes.contains(&suffix), "{sample} is in the {kind} {name}");
        assert!(value.is_finite() && (kind == "gauge" || *value >= 0.0), "{sample} is {value}");
    }
    if kind == "histogram" {
        check_buckets(name, samples);
    }
}

/// The buckets of each histogram are in order and cumulative, and the last one has all observations.
fn check_buckets(name: &str, samples: &[(Series, f64)]) {
    let mut complete = BTreeSet::new();
    let mut last = (f64::NEG_INFINITY, 0.0);
    for ((sample, labels), value) in samples {
        let mut labels = labels.clone();
        if let Some(bound) = labels.remove("le") {
            let bound: f64 = bound.parse().unwrap();
            assert!(bound > last.0 && *value >= last.1, "{name} {labels:?}: bucket {bound}");
            last = (bound, *value);
        } else if sample.ends_with("_count") {
            assert_eq!(last, (f64::INFINITY, *value), "{name} {labels:?}");
            assert!(complete.insert(labels), "{name} has one histogram for each set of labels");
            last = (f64::NEG_INFINITY, 0.0);
        }
    }
    assert!(!complete.is_empty(), "{name} has no samples");
}
