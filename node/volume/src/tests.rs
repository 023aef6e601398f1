use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::{ClusterId, CopyId, PackageDigest, VolumeId};
use muster_pieces::{Manifest, Piece};
use muster_util::disk::{Disk, Reserve};
use proptest::prelude::*;
use tar::{EntryType, Header};
use tempfile::TempDir;

use crate::{
    Capture, CopyDir, Draft, Listing, Marker, Owners, Snapshot, Stamps, Store, TrialVolume, import, seed,
};

const SIZE: u64 = 64 << 20;
const VOLUME: VolumeId = VolumeId(1);

#[derive(Default)]
struct Memory(BTreeMap<PackageDigest, Vec<u8>>);

impl Store for Memory {
    fn read(&mut self, piece: Piece) -> io::Result<Vec<u8>> {
        self.0.get(&piece.digest).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn write(&mut self, digest: PackageDigest, file: &[u8]) -> io::Result<()> {
        self.0.insert(digest, file.to_vec());
        Ok(())
    }
}

/// A directory with a chain of snapshots.
struct Chain {
    scratch: TempDir,
    root: PathBuf,
    disk: Disk,
    store: Memory,
    latest: Arc<Snapshot>,
    stamps: Stamps,
}

/// Stores a draft, and reads it back. Also returns the bytes that it has added.
fn stored(draft: &Draft, base: Option<&Snapshot>, store: &mut Memory) -> Option<(Snapshot, u64)> {
    let content = draft.store(VOLUME, base, store).unwrap()?.content;
    let manifest = Manifest::parse_stored(&store.0[&content.manifest]).unwrap();
    // Like a node, the store removes the pieces that the manifest does not name.
    let named = |digest: &PackageDigest| manifest.parts.iter().flatten().any(|piece| piece.digest == *digest);
    store.0.retain(|digest, _| *digest == content.manifest || named(digest));
    Some((Snapshot::read(&manifest, store).unwrap(), content.added_bytes))
}

impl Chain {
    fn new() -> Chain {
        let scratch = tempfile::tempdir().unwrap();
        let mut store = Memory::default();
        let root = scratch.path().join("root");
        let disk = Disk::new(scratch.path(), Reserve { percent: 0, bytes: 0 });
        fs::create_dir(&root).unwrap();
        let first = seed(None::<File>, SIZE, scratch.path(), &disk).unwrap();
        let latest = Arc::new(stored(&first, None, &mut store).unwrap().0);
        Chain { scratch, root, disk, store, latest, stamps: Stamps::default() }
    }

    /// `meanwhile` runs before the pause. Returns the bytes that were added.
    fn snapshot(&mut self, meanwhile: impl FnOnce(&Path)) -> u64 {
        let base = Arc::clone(&self.latest);
        let stamps = std::mem::take(&mut self.stamps);
        let mut capture =
            Capture::begin(&self.root, SIZE, base, stamps, self.scratch.path(), &self.disk).unwrap();
        meanwhile(&self.root);
        capture.complete().unwrap();
        let (draft, stamps) = capture.finish().unwrap();
        self.stamps = stamps;
        let Some((next, added)) = stored(&draft, Some(&self.latest), &mut self.store) else { return 0 };
        self.latest = Arc::new(next);
        added
    }

    /// Like a round of a replicated volume. Returns whether the data has changed, and the listing if it can be trusted.
    fn replicate(&mut self) -> (bool, Option<Listing>) {
        let base = Arc::clone(&self.latest);
        let stamps = std::mem::take(&mut self.stamps);
        let mut capture =
            Capture::begin_frequent(&self.root, SIZE, base, stamps, self.scratch.path(), &self.disk).unwrap();
        let listing = capture.complete_listed().unwrap();
        let (draft, stamps) = capture.finish().unwrap();
        self.stamps = stamps;
        let has_changed = !draft.has_data_of(&self.latest);
        if has_changed {
            self.latest = Arc::new(stored(&draft, Some(&self.latest), &mut self.store).unwrap().0);
        }
        (has_changed, listing)
    }

    /// Removes the pieces at the places that `is_lost` selects. Returns whether there were any.
    fn lose(&mut self, is_lost: &[bool]) -> bool {
        let digests = self.store.0.keys().zip(is_lost.iter().cycle());
        let lost: BTreeSet<_> = digests.filter(|(_, is_lost)| **is_lost).map(|(digest, _)| *digest).collect();
        self.store.0.retain(|digest, _| !lost.contains(digest));
        let manifest = self.store.0.values().find_map(|file| Manifest::parse_stored(file).ok());
        let read = manifest.and_then(|manifest| Snapshot::read(&manifest, &mut self.store).ok());
        self.latest = Arc::new(read.unwrap_or_default().without(&lost));
        !lost.is_empty()
    }

    fn restored(&mut self) -> TempDir {
        let target = tempfile::tempdir().unwrap();
        let own = self.root.metadata().unwrap();
        self.latest.restore(target.path(), Owners::All(own.uid(), own.gid()), &mut self.store).unwrap();
        target
    }

    fn import(&mut self, archive: &[u8]) -> io::Result<()> {
        let draft = import(archive, 1 << 20, self.scratch.path(), &self.disk)?;
        self.latest = Arc::new(stored(&draft, None, &mut self.store).unwrap().0);
        Ok(())
    }
}

#[derive(Debug, PartialEq)]
struct ListedFile {
    mode: u32,
    /// The number of hard links to a regular file.
    names: u64,
    /// The hash of a regular file, or the target of a symbolic link.
    content: String,
}

fn listing(root: &Path) -> BTreeMap<PathBuf, ListedFile> {
    let mut all = BTreeMap::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|listed| listed.unwrap().path()) {
            let found = path.symlink_metadata().unwrap();
            let mut file = ListedFile { mode: found.mode(), names: 0, content: String::new() };
            if found.is_file() {
                file.names = found.nlink();
                file.content = blake3::hash(&fs::read(&path).unwrap()).to_string();
            } else if found.is_symlink() {
                file.content = fs::read_link(&path).unwrap().display().to_string();
            }
            all.insert(path.strip_prefix(root).unwrap().to_owned(), file);
            directories.extend(found.is_dir().then_some(path));
        }
    }
    all
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// A change to the files. `one` and `other` are indexes into [`PATHS`].
#[derive(Debug)]
struct Change {
    kind: u8,
    one: usize,
    other: usize,
    offset: u64,
    length: usize,
}

fn any_change() -> impl Strategy<Value = Change> {
    (0_u8..11, 0..PATHS.len(), 0..PATHS.len(), 0_u64..200_000, 0_usize..70_000)
        .prop_map(|(kind, one, other, offset, length)| Change { kind, one, other, offset, length })
}

const PATHS: [&str; 7] = ["a", "b", "a/b", "a.b", "a/b/c", "\u{e4} \n", "b/a"];

/// Many changes fail, for example because a parent is a file. They are ignored.
fn apply(root: &Path, &Change { kind, one, other, offset, length }: &Change) {
    let one = root.join(PATHS[one]);
    let other = root.join(PATHS[other]);
    let open = || File::options().write(true).create(true).truncate(false).open(&one);
    let _may_fail = match kind {
        0 => fs::create_dir_all(&one),
        1 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        2 => fs::rename(&one, other),
        3 if !one.is_symlink() => fs::hard_link(&one, other),
        4 => symlink("/nowhere/at/all", &one),
        5 => open().and_then(|file| file.set_len(offset)),
        6 => fs::set_permissions(&one, fs::Permissions::from_mode(0o750)),
        _ => open().and_then(|file| file.write_all_at(&noise(offset, length), offset)),
    };
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12,
        rng_seed: proptest::test_runner::RngSeed::Fixed(75),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_restore_and_an_export_have_the_files_of_the_pause(
        rounds in prop::collection::vec(prop::collection::vec(any_change(), 0..14), 1..4)
    ) {
        let mut chain = Chain::new();
        for changes in rounds {
            let (before, meanwhile) = changes.split_at(changes.len() / 2);
            before.iter().for_each(|change| apply(&chain.root, change));
            chain.snapshot(|root| meanwhile.iter().for_each(|change| apply(root, change)));
            prop_assert_eq!(listing(chain.restored().path()), listing(&chain.root));
        }
        let mut archive = Vec::new();
        chain.latest.export(&mut chain.store, &mut archive).unwrap();
        chain.import(&archive).unwrap();
        prop_assert_eq!(listing(chain.restored().path()), listing(&chain.root));
    }

    #[test]
    fn the_snapshot_after_a_loss_of_pieces_is_whole(
        before in prop::collection::vec(any_change(), 0..10),
        after in prop::collection::vec(any_change(), 0..2),
        is_lost in prop::collection::vec(prop::bool::weighted(0.3), 6)
    ) {
        let mut chain = Chain::new();
        fs::write(chain.root.join("unchanged"), noise(1, 200_000)).unwrap();
        // Only an old stamp is trusted, and would keep the file from being read again.
        std::thread::sleep(Duration::from_millis(50));
        chain.snapshot(|_| ());
        chain.snapshot(|root| before.iter().for_each(|change| apply(root, change)));
        let has_lost = chain.lose(&is_lost);
        let added = chain.snapshot(|root| after.iter().for_each(|change| apply(root, change)));
        prop_assert!(added > 0 || !has_lost);
        prop_assert_eq!(listing(chain.restored().path()), listing(&chain.root));
    }
}

#[test]
fn a_snapshot_stores_only_what_has_changed() {
    let mut chain = Chain::new();
    let database = File::create(chain.root.join("db")).unwrap();
    database.write_all_at(&noise(1, 2 << 20), 0).unwrap();
    database.set_len(1 << 40).unwrap();
    assert!(chain.snapshot(|_| ()) > 2 << 20);
    assert_eq!(chain.snapshot(|_| ()), 0);
    database.write_all_at(b"row", 1 << 20).unwrap();
    assert!((1..80 << 10).contains(&chain.snapshot(|_| ())));
    let restored = chain.restored().path().join("db").metadata().unwrap();
    assert!(restored.len() == 1 << 40 && restored.blocks() * 512 < 3 << 20, "{restored:?}");
    let mut archive = Vec::new();
    chain.latest.export(&mut chain.store, &mut archive).unwrap();
    assert!(archive.len() < 3 << 20);
}

#[test]
fn a_lost_pack_costs_only_its_own_blocks() {
    let mut chain = Chain::new();
    fs::write(chain.root.join("large"), noise(1, 1 << 20)).unwrap();
    chain.snapshot(|_| ());
    fs::write(chain.root.join("small"), noise(2, 100_000)).unwrap();
    chain.snapshot(|_| ());
    let is_lost: Vec<_> =
        chain.store.0.values().map(|file| (100_000..200_000).contains(&file.len())).collect();
    assert!(chain.lose(&is_lost));
    assert!((100_000..200_000).contains(&chain.snapshot(|_| ())));
    assert_eq!(listing(chain.restored().path()), listing(&chain.root));
    assert_eq!(chain.snapshot(|_| ()), 0);
}

#[test]
fn files_that_are_nearly_all_holes_are_exported_without_them() {
    let mut chain = Chain::new();
    // A header lists four parts, and each extension 21. The end of the file is a part too.
    for (parts, has_tail) in [(0_u64, false), (3, false), (3, true), (25, true)] {
        let file = File::create(chain.root.join(format!("{parts}-{has_tail}"))).unwrap();
        let bytes = ((parts + 2) << 20) + 123;
        file.set_len(bytes).unwrap();
        (0..parts).for_each(|part| file.write_all_at(&noise(part, 100), (part << 17) + 70_000).unwrap());
        if has_tail {
            file.write_all_at(b"end", bytes - 3).unwrap();
        }
    }
    chain.snapshot(|_| ());
    let mut archive = Vec::new();
    chain.latest.export(&mut chain.store, &mut archive).unwrap();
    assert!(archive.len() < 3 << 20);
    let draft = import(archive.as_slice(), SIZE, chain.scratch.path(), &chain.disk).unwrap();
    chain.latest = Arc::new(stored(&draft, None, &mut chain.store).unwrap().0);
    assert_eq!(listing(chain.restored().path()), listing(&chain.root));
}

#[test]
fn a_directory_of_several_batches_is_captured_whole() {
    let mut chain = Chain::new();
    (0..2_100).for_each(|number| drop(File::create(chain.root.join(number.to_string())).unwrap()));
    chain.snapshot(|root| fs::remove_file(root.join("7")).unwrap());
    assert_eq!(chain.latest.entries.len(), 2_100);
}

#[test]
fn a_write_is_noticed_although_the_modification_time_stays() {
    let mut chain = Chain::new();
    let file = File::create(chain.root.join("db")).unwrap();
    for round in 0..4_u8 {
        let write = |byte: u8| {
            file.write_all_at(&[byte], 0).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        };
        write(2 * round + 1);
        // Only an old stamp is trusted.
        std::thread::sleep(Duration::from_millis(u64::from(round % 2) * 50));
        chain.snapshot(|_| write(2 * round + 2));
        assert_eq!(fs::read(chain.restored().path().join("db")).unwrap(), [2 * round + 2]);
    }
}

#[test]
fn a_copy_that_cannot_be_read_is_not_missing() {
    let parent = tempfile::tempdir().unwrap();
    let dir = CopyDir::new(parent.path(), VOLUME, CopyId(1));
    assert_eq!(dir.read_marker().unwrap(), None);
    let own = parent.path().metadata().unwrap();
    let owners = Owners::All(own.uid(), own.gid());
    let marker = Marker {
        cluster: ClusterId(1),
        revision: 1,
        is_dirty: true,
        size_mb: 1,
        owners,
        is_of_tenant: false,
    };
    let mut chain = Chain::new();
    dir.clone().create(marker, None, &chain.latest, &mut chain.store).unwrap();
    assert_eq!(dir.read_marker().unwrap(), Some(marker));
    // A link to itself makes every access fail.
    symlink("image", dir.path.join("image")).unwrap();
    assert!(dir.read_marker().is_err());
    assert!(dir.open().is_err());
}

#[test]
fn a_trial_leaves_nothing_and_removes_what_a_killed_one_has_left() {
    let parent = tempfile::tempdir().unwrap();
    let count = || fs::read_dir(parent.path()).unwrap().count();
    std::mem::forget(TrialVolume::directory(parent.path()).unwrap());
    assert_eq!(count(), 1);
    drop(TrialVolume::directory(parent.path()).unwrap());
    assert_eq!(count(), 0);
}

fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for &(kind, path, text) in entries {
        let mut header = Header::new_gnu();
        let content = if kind.is_file() { text } else { "" };
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        if !kind.is_file() {
            header.set_link_name_literal(text).unwrap();
        }
        header.set_entry_type(kind);
        header.set_mode(0o4755);
        header.set_size(content.len() as u64);
        header.set_cksum();
        tar.append(&header, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}

#[test]
fn an_import_stays_in_its_directory_and_within_its_size() {
    use EntryType::{Char, Link, Regular, Symlink};
    let mut chain = Chain::new();
    let large = "x".repeat(2 << 20);
    let good = archive(&[(Regular, "./a/b", "text"), (Symlink, "out", "/etc"), (Char, "null", "")]);
    for (bad, why) in [
        (archive(&[(Regular, "../a", "")]), "not a plain relative path"),
        (archive(&[(Regular, "/../a", "")]), "not a plain relative path"),
        (archive(&[(Symlink, "out", "/tmp"), (Regular, "out/a", "")]), "not within a directory"),
        (archive(&[(Regular, "out/a", ""), (Symlink, "out", "/tmp")]), "not within a directory"),
        (archive(&[(Link, "a", "passwd")]), "links to no file"),
        (archive(&[(Regular, "a", &large)]), "`size_mb`"),
        (good[..1024].to_vec(), "not a complete tar"),
        (Vec::new(), "not a complete tar"),
        (noise(1, 4096), "tar"),
    ] {
        let error = chain.import(&bad).unwrap_err();
        assert!(
            error.kind() == io::ErrorKind::InvalidData && error.to_string().contains(why),
            "{why}: {error}"
        );
    }
    chain.import(&good).unwrap();
    let restored = listing(chain.restored().path());
    assert_eq!(restored.keys().filter_map(|path| path.to_str()).collect::<Vec<_>>(), ["a", "a/b", "out"]);
    assert_eq!(restored[Path::new("a/b")].mode & 0o7777, 0o755);
}

/// The files in `tests/golden/format-1` are the pieces of one snapshot, by their digests.
#[test]
fn a_snapshot_of_format_1_is_restored() {
    let mut chain = Chain::new();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/format-1");
    let entries =
        [(EntryType::Regular, "a/b", "text"), (EntryType::Link, "c", "a/b"), (EntryType::Symlink, "d", "c")];
    chain.import(&archive(&entries)).unwrap();
    let mut expected = listing(chain.restored().path());
    // The golden snapshot has this mode for the directory.
    expected.get_mut(Path::new("a")).unwrap().mode |= 0o777;
    let files = fs::read_dir(golden).unwrap().map(|listed| fs::read(listed.unwrap().path()).unwrap());
    chain.store = Memory(files.map(|file| (muster_pieces::digest_of(&file), file)).collect());
    let manifest = chain.store.0.values().find_map(|file| Manifest::parse_stored(file).ok()).unwrap();
    chain.latest = Arc::new(Snapshot::read(&manifest, &mut chain.store).unwrap());
    let restored = chain.restored();
    assert_eq!(fs::read_to_string(restored.path().join("d")).unwrap(), "text");
    assert_eq!(listing(restored.path()), expected);
}

#[test]
fn a_frequent_capture_and_a_listing_notice_each_change_of_data() {
    type Change = fn(&Path) -> io::Result<()>;
    let rows: [(&str, Change, bool); 10] = [
        ("a directory", |root| fs::create_dir(root.join("sub")), true),
        ("a file", |root| fs::write(root.join("sub/db"), "one"), true),
        ("the same size", |root| fs::write(root.join("sub/db"), "two"), true),
        ("a temporary file", |root| tempfile::NamedTempFile::new_in(root).map(drop), false),
        ("an empty log", |root| fs::write(root.join("sub/db-wal"), ""), false),
        ("its index", |root| fs::write(root.join("sub/db-shm"), "index"), false),
        ("a log", |root| fs::write(root.join("sub/db-wal"), "frame"), true),
        ("an index without a log", |root| fs::write(root.join("other-shm"), "data"), true),
        ("a mode", |root| fs::set_permissions(root.join("sub/db"), fs::Permissions::from_mode(0o700)), true),
        ("a rename", |root| fs::rename(root.join("sub/db"), root.join("db")), true),
    ];
    let mut chain = Chain::new();
    chain.replicate();
    for (name, change, is_data) in rows {
        // Time must pass until the stamps are trusted. On some file systems they never are.
        std::thread::sleep(Duration::from_millis(30));
        let (has_changed, listing) = chain.replicate();
        assert!(!has_changed && listing.iter().all(|it| it.is_current(&chain.root)), "before {name}");
        change(&chain.root).unwrap();
        assert!(!is_data || listing.iter().all(|it| !it.is_current(&chain.root)), "{name}");
        assert_eq!(chain.replicate().0, is_data, "{name}");
    }
}

#[test]
fn a_listing_is_not_trusted_while_a_write_may_leave_the_times_as_they_are() {
    let mut chain = Chain::new();
    let file = File::create(chain.root.join("db")).unwrap();
    for number in 1..50 {
        file.write_all_at(&[number], 0).unwrap();
        let (has_changed, listing) = chain.replicate();
        assert!(has_changed, "{number}");
        file.write_all_at(&[number + 100], 0).unwrap();
        assert!(listing.is_none_or(|it| !it.is_current(&chain.root)), "{number}");
    }
}
