//! An archive can be read as it was written, and damaged archives are rejected.
#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;

use muster_archive::{
    Counts, Damage, Decoder, FileKind, GapKind, Inventory, Metadata, PAYLOAD_MAX, Package, Part, Piece,
    VolumeGap, Writer, read, read_all,
};
use proptest::prelude::*;

fn metadata() -> Metadata {
    Metadata {
        cluster: "c-0123456789abcdef".into(),
        index: 812,
        term: 3,
        taken_at: "2026-11-25T20:00:00.000Z".into(),
        node: 1,
        version: "0.1.0".into(),
        counts: Counts { functions: 2, accounts: 3, nodes: 3, instances: 1, ledger_rows: 40, packages: 0 },
    }
}

fn archive(content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &metadata()).unwrap();
    writer.write_all(content).unwrap();
    assert_eq!(writer.finish().unwrap(), content.len() as u64);
    bytes
}

fn content(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

fn contents_of(bytes: &[u8]) -> Result<Vec<u8>, Damage> {
    let mut content = Vec::new();
    let found = read(bytes, |part| content.extend_from_slice(state(part)))?;
    assert_eq!((found.metadata, found.state_bytes), (metadata(), content.len() as u64));
    Ok(content)
}

fn state(part: Part<'_>) -> &[u8] {
    match part {
        Part::State(chunk) => chunk,
        other => panic!("there are no packages, but {other:?}"),
    }
}

#[test]
fn archives_are_read_in_pieces_of_any_size() {
    for bytes in [0, 1, PAYLOAD_MAX - 1, PAYLOAD_MAX, PAYLOAD_MAX + 1, 3 * PAYLOAD_MAX + 5] {
        let content = content(bytes);
        let archive = archive(&content);
        assert_eq!(contents_of(&archive).unwrap(), content);
        for piece in [1 << 20, 4096, 7] {
            let mut decoder = Decoder::default();
            let mut got = Vec::new();
            for piece in archive.chunks(piece) {
                decoder.push(piece, |part| got.extend_from_slice(state(part))).unwrap();
            }
            decoder.finish().unwrap();
            assert!(got == content, "{bytes} bytes in pieces of {piece}");
        }
    }
}

#[test]
fn packages_follow_the_state() {
    let packages = [(0, "sha256:a"), (5, "sha256:b"), (PAYLOAD_MAX + 7, "sha256:c")];
    let packages = packages.map(|(bytes, digest)| Package { digest: digest.into(), bytes: bytes as u64 });
    let write = |shorter_by: usize| {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, &metadata()).unwrap();
        writer.write_all(b"state").unwrap();
        for package in &packages {
            writer.begin_package(package).unwrap();
            let length = usize::try_from(package.bytes).unwrap();
            writer.write_all(&content(length)[..length.saturating_sub(shorter_by)]).unwrap();
        }
        writer.finish().unwrap();
        bytes
    };
    let mut state = Vec::new();
    let mut files = Vec::new();
    let summary = read(&write(0)[..], |part| match part {
        Part::State(chunk) => state.extend_from_slice(chunk),
        Part::Package(package) => files.push((package.digest.clone(), Vec::new())),
        Part::PackageData(chunk) => files.last_mut().unwrap().1.extend_from_slice(chunk),
    });
    let summary = summary.unwrap();
    assert_eq!(
        (state.as_slice(), summary.state_bytes, &summary.packages[..]),
        (&b"state"[..], 5, &packages[..])
    );
    for (package, (digest, file)) in packages.iter().zip(&files) {
        assert_eq!((&package.digest, file.len() as u64), (digest, package.bytes));
        assert!(*file == content(file.len()));
    }
    let damage = read(&write(1)[..], |_| ()).unwrap_err();
    assert!(matches!(damage, Damage::PackageLength { .. }), "{damage}");
}

/// An archive with one package and a bundle of `bodies`, which announces `announced` bytes for each.
fn with_bodies(bodies: &[&[u8]], announced: impl Fn(usize) -> usize) -> Vec<u8> {
    let inventory = Inventory { packages: 1, bodies: 3, unsettled_nodes: vec![2], ..Inventory::default() };
    let file = |name: &str, bytes: usize| Package { digest: format!("sha256:{name}"), bytes: bytes as u64 };
    let mut bytes = Vec::new();
    let mut writer = Writer::with_inventory(&mut bytes, &metadata(), Some(inventory)).unwrap();
    writer.write_all(b"state").unwrap();
    writer.begin_package(&file("a", 4)).unwrap();
    writer.write_all(b"code").unwrap();
    let listed = bodies.iter().enumerate().map(|(at, body)| file(&at.to_string(), announced(body.len())));
    writer.begin_bundle(file("b", bodies.concat().len()), listed.collect()).unwrap();
    writer.write_all(&bodies.concat()).unwrap();
    writer.finish().unwrap();
    bytes
}

#[test]
fn the_gaps_of_all_volumes_fit_and_count_as_no_package() {
    let gap = |id: usize| VolumeGap::new(id.to_string(), "n".repeat(127), GapKind::Lost, "d".repeat(800));
    let gaps: Vec<VolumeGap> = (0..2_000).map(gap).collect();
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &metadata()).unwrap();
    writer.add_volume_gaps(&gaps).unwrap();
    writer.finish().unwrap();
    let report = read_all(&bytes[..], |_| ()).unwrap();
    assert!(report.volume_gaps == gaps && report.summary.packages.is_empty());
}

#[test]
fn bundles_are_divided_into_their_files() {
    let large = content(PAYLOAD_MAX + 7);
    let bodies: [&[u8]; 3] = [b"one", &large, b"three"];
    let archive = with_bodies(&bodies, |bytes| bytes);
    let mut files = Vec::new();
    let report = read_all(&archive[..], |piece| match piece {
        Piece::File(kind, _) => files.push((kind, Vec::new())),
        Piece::Data(_, data) => files.last_mut().unwrap().1.extend_from_slice(data),
        _ => {}
    });
    let report = report.unwrap();
    assert_eq!(files.remove(0), (FileKind::Package, b"code".to_vec()));
    assert!(files == bodies.map(|body| (FileKind::Bodies, body.to_vec())));
    assert_eq!(report.summary.packages.len(), 1);
    assert_eq!(report.bodies, 3);
    assert_eq!(report.missing_bodies(), 0);

    let mut parts = 0;
    read(&archive[..], |_| parts += 1).unwrap();
    assert_eq!(parts, 3, "the state, the package and its data");
    assert_eq!(read_all(&with_bodies(&bodies[..2], |bytes| bytes)[..], |_| ()).unwrap().missing_bodies(), 1);
    let damage = read(&with_bodies(&bodies, |bytes| bytes + 1)[..], |_| ()).unwrap_err();
    assert!(matches!(damage, Damage::PackageLength { .. }), "{damage}");
}

#[test]
fn the_format_matches_the_golden_files() {
    let bundled = with_bodies(&[b"one", b"two", b"three"], |bytes| bytes);
    for (name, archive) in [("archive.v1.hex", archive(b"content")), ("archive.v1.bundle.hex", bundled)] {
        let mut hex = String::new();
        for line in archive.chunks(32) {
            line.iter().for_each(|byte| write!(hex, "{byte:02x}").unwrap());
            hex.push('\n');
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(&path, &hex).unwrap();
        }
        assert_eq!(hex, std::fs::read_to_string(path).unwrap(), "existing archives can no longer be read");
    }
}

#[test]
fn flipped_bits_and_truncated_archives_are_rejected() {
    let good = archive(&content(700));
    for length in 0..good.len() {
        let damage = contents_of(&good[..length]).unwrap_err();
        assert!(matches!(damage, Damage::CutOff { at } if at == length as u64), "{length}: {damage}");
    }
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(contents_of(&bad).is_err(), "the flipped bit {bit} is not detected");
    }
}

#[test]
fn errors_name_the_damage() {
    let good = archive(&content(2 * PAYLOAD_MAX));
    let first = 9 + 9 + serde_json::to_vec(&metadata()).unwrap().len();
    let frame = PAYLOAD_MAX + 9;
    let swapped = [
        &good[..first],
        &good[first + frame..first + 2 * frame],
        &good[first..first + frame],
        &good[first + 2 * frame..],
    ]
    .concat();
    let without_one = [&good[..first], &good[first + frame..]].concat();
    let headless = [&good[..9], &good[first..]].concat();
    let changed = |at: usize, to: u8| {
        let mut bad = good.clone();
        bad[at] = to;
        bad
    };
    for (name, bytes, want) in [
        ("nothing", vec![], "cut off after 0 bytes"),
        ("another file", b"PK\x03\x04".to_vec(), "not a Muster backup"),
        ("a longer other file", b"PK\x03\x04 and so on".to_vec(), "not a Muster backup"),
        ("an unknown format", changed(8, 2), "format 2"),
        ("a changed chunk", changed(first + 100, 7), &format!("frame at byte {first}")),
        ("an unknown kind of frame", changed(first, 9), "unknown kind 9"),
        ("a frame that is too long", changed(first + 4, 0xff), "has a length of"),
        ("swapped chunks", swapped, "hash over all frames is wrong"),
        ("a missing chunk", without_one, "hash over all frames is wrong"),
        ("no metadata", headless, "in the wrong place"),
        ("another byte", [&good[..], b"x"].concat(), "data after its end"),
        ("two archives", [&good[..], &good[..]].concat(), "data after its end"),
    ] {
        let damage = contents_of(&bytes).map(drop).unwrap_err().to_string();
        assert!(damage.contains(want), "{name}: {damage}");
    }
}

proptest! {
    #[test]
    fn random_data_is_rejected_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400), whole: bool) {
        let mut archive = if whole { archive(b"content")[..9].to_vec() } else { Vec::new() };
        archive.extend_from_slice(&bytes);
        prop_assert!(contents_of(&archive).is_err());
    }
}
