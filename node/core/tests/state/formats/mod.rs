//! Golden bytes for each type that is stored or sent to other nodes, and for every variant of every enum in them.
//!
//! `golden/formats.vN.txt` has the samples that are new in cluster version N. A released file never changes. If a line of one is
//! missing, stored data would be misread: a variant was moved, or a field was moved, renamed, or added without `Since`.
//! The file of the unreleased version follows the code: `MUSTER_UPDATE_FORMATS=1` rewrites it.

mod sampler;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use muster_core::version::{SUPPORTED, Version};
use muster_core::{Applied, ClusterState, Entry, layout, observation, quota};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use self::sampler::{Choices, Sampler};

/// The newest cluster version that a release has: that of 1.2.0.
const RELEASED: Version = Version(19);
/// The hash of the golden files up to that version.
const RELEASED_HASH: &str = "1e11f4f3ade61c913a2d8e8dbf50000d63e15934fdf370a83a13e094a37da000";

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

fn golden_file(version: Version) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/formats.v{version}.txt"))
}

/// A version that adds no sample has no file.
fn golden_text(version: Version) -> String {
    fs::read_to_string(golden_file(version)).unwrap_or_default()
}

fn released_versions() -> impl Iterator<Item = Version> {
    (Version::FIRST.0..=RELEASED.0).map(Version)
}

/// The newest cluster version among the releases that `chaos-tests/releases/record.py` has recorded.
fn newest_recorded_version() -> Version {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos-tests/tests/golden");
    let mut newest = Version::FIRST;
    for release in fs::read_dir(releases).unwrap() {
        for file in fs::read_dir(release.unwrap().path()).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            if let Some(number) = name.strip_prefix("version-").and_then(|rest| rest.strip_suffix(".json")) {
                newest = newest.max(Version(number.parse().unwrap()));
            }
        }
    }
    newest
}

#[test]
fn a_release_adds_at_most_one_cluster_version() {
    assert_eq!(RELEASED, newest_recorded_version(), "`RELEASED` must be the newest recorded version");
    let unreleased = RELEASED.next();
    assert!(SUPPORTED.newest <= unreleased, "version {unreleased} is not released yet: add the change to it");
}

#[test]
fn released_golden_files_never_change() {
    let mut hasher = Sha256::new();
    for version in released_versions() {
        hasher.update(format!("version {version}\n{}", golden_text(version)).as_bytes());
    }
    assert_eq!(
        HEXLOWER.encode(&hasher.finalize()),
        RELEASED_HASH,
        "a golden file up to version {RELEASED} was edited. The hash changes only together with `RELEASED`"
    );
}

#[test]
fn every_variant_and_field_is_stored_as_in_the_golden_files() {
    let mut new = layout::write(layout::NEWEST, samples).unwrap();
    for version in released_versions() {
        let lines = layout::read(version, samples);
        for line in golden_text(version).lines() {
            assert!(
                lines.contains(line),
                "this encoding of the released version {version} has changed: {line}"
            );
            new.remove(line);
        }
    }
    if layout::NEWEST == RELEASED {
        assert!(new.is_empty(), "raise `version::SUPPORTED` for these new formats: {new:#?}");
        return;
    }
    if std::env::var_os("MUSTER_UPDATE_FORMATS").is_some() {
        let text: String = new.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
        fs::write(golden_file(layout::NEWEST), text).unwrap();
    }
    let golden: BTreeSet<String> = golden_text(layout::NEWEST).lines().map(str::to_owned).collect();
    let changed: Vec<&String> = new.symmetric_difference(&golden).collect();
    assert!(
        changed.is_empty(),
        "the formats of the unreleased version have changed. If that is intended, run this test with \
         MUSTER_UPDATE_FORMATS=1: {changed:#?}"
    );
}
