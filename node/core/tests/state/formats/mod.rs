//! Golden bytes for each type that is stored or sent to other nodes, and for every variant of every enum in them.
//!
//! `golden/formats.vN.txt` has the samples that are new in cluster version N. A released file never changes. If a line of one is
//! missing, stored data would be misread: a variant was moved, or a field was moved, renamed, or added without `Since`.

mod sampler;

use std::collections::BTreeSet;
use std::path::Path;

use data_encoding::HEXLOWER;
use muster_core::version::Version;
use muster_core::{Applied, ClusterState, Entry, layout, observation, quota};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::sampler::{Choices, Sampler};

/// A line for a type, and one for each variant in it: the name and the bytes.
fn samples_of<T: Serialize + DeserializeOwned>(name: &str, lines: &mut BTreeSet<String>) {
    let mut known = BTreeSet::new();
    let mut pending = vec![(Choices::new(), None)];
    while let Some((choices, target)) = pending.pop() {
        let mut sampler = Sampler::new(choices.clone());
        let value =
            T::deserialize(&mut sampler).unwrap_or_else(|error| panic!("{name}, {choices:?}: {error}"));
        let encoded = bincode::serde::encode_to_vec(&value, bincode::config::standard()).unwrap();
        assert_eq!(encoded, sampler.bytes, "{name} is not written as it is read, with {choices:?}");
        let (label, bytes) = match sampler.found.iter().rfind(|found| Some(found.rust_type) == target) {
            Some(found) => (found.label.as_str(), &found.bytes),
            None => (name, &encoded),
        };
        lines.insert(format!("{label} {}", HEXLOWER.encode(bytes)));
        for found in sampler.found.iter().filter(|found| known.insert(found.rust_type)) {
            for variant in 0..found.variants {
                let mut choices = choices.clone();
                choices.insert(found.rust_type, variant);
                pending.push((choices, Some(found.rust_type)));
            }
        }
    }
}

fn samples() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    samples_of::<Entry>("Entry", &mut lines);
    samples_of::<ClusterState>("ClusterState", &mut lines);
    // The digest of the log covers the results.
    samples_of::<Applied>("Applied", &mut lines);
    samples_of::<observation::NodeReport>("NodeReport", &mut lines);
    samples_of::<quota::Request>("Request", &mut lines);
    samples_of::<quota::Grant>("Grant", &mut lines);
    lines
}

#[test]
fn every_variant_and_field_is_stored_as_in_the_golden_files() {
    let mut known = BTreeSet::new();
    for version in (Version::FIRST.0..=layout::NEWEST.0).map(Version) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/formats.v{version}.txt"));
        let golden = std::fs::read_to_string(path).unwrap_or_default();
        let lines = layout::write(version, samples).unwrap();
        for line in golden.lines() {
            assert!(lines.contains(line), "this encoding of version {version} has changed: {line}");
            known.insert(line.to_owned());
        }
        if version == layout::NEWEST {
            let new: Vec<&str> = lines.difference(&known).map(String::as_str).collect();
            assert!(
                new.is_empty(),
                "add these to the golden file of an unreleased version:\n{}\n",
                new.join("\n")
            );
        }
    }
}
