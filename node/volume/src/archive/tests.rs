//! The tars come from GNU tar, so that the reader is checked against another implementation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Cursor, Write};
use std::os::unix::fs::FileExt;
use std::process::Command;

use muster_util::disk::{Disk, Reserve};
use tempfile::TempDir;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, System, ZipWriter};

use super::import_upload;
use crate::Snapshot;
use crate::tree::{BLOCK_BYTES, Kind, PERMISSIONS, UNOWNED};

const SIZE: u64 = 1 << 20;
const APPLE_DOUBLE: &str = "\0\x05\x16\x07\0\x02\0\0Mac OS X";

/// What an import has made of an archive.
#[derive(Debug)]
struct Imported {
    /// The content of each file, or a description of a link.
    files: BTreeMap<String, Vec<u8>>,
    directories: Vec<String>,
    notes: String,
}

impl Imported {
    fn summary(&self) -> String {
        let files = self.files.iter().map(|(path, text)| format!("{path}={}", text.escape_ascii()));
        let all: Vec<_> = self.directories.iter().map(|path| format!("{path}/")).chain(files).collect();
        all.join(" ")
    }

    /// `note` is part of the notes, or empty if there must be none.
    fn check(&self, summary: &str, note: &str, case: &str) {
        assert_eq!(self.summary(), summary, "{case}");
        assert!(self.notes.contains(note), "{case}: {}", self.notes);
        assert_eq!(self.notes.is_empty(), note.is_empty(), "{case}: {}", self.notes);
    }
}

/// Imports into a volume named `data`.
fn imported(archive: &[u8]) -> io::Result<Imported> {
    let scratch = tempfile::tempdir().unwrap();
    let disk = Disk::new(scratch.path(), Reserve::default());
    let (draft, notes) = import_upload(archive, &["data".to_owned()], SIZE, scratch.path(), &disk)?;
    let mut imported = Imported { files: BTreeMap::new(), directories: Vec::new(), notes: notes.join("\n") };
    for entry in &draft.entries[1..] {
        let path = String::from_utf8(entry.path.clone()).unwrap();
        let content = match &entry.kind {
            Kind::Directory => {
                imported.directories.push(path);
                continue;
            }
            Kind::Symlink(target) => [b"->".as_slice(), target.as_slice()].concat(),
            Kind::HardLink(target) => [b"=".as_slice(), target.as_slice()].concat(),
            Kind::File { bytes, .. } => {
                let mut content = vec![0; usize::try_from(*bytes).unwrap()];
                for block in entry.blocks() {
                    let part = draft.staging.read(&block.hash).unwrap();
                    let offset = usize::try_from(block.number).unwrap() * BLOCK_BYTES;
                    content[offset..offset + part.len()].copy_from_slice(&part);
                }
                content
            }
        };
        imported.files.insert(path, content);
    }
    Ok(imported)
}

/// A directory with `data/list`.
fn workspace() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("data")).unwrap();
    fs::write(dir.path().join("data/list"), "milk").unwrap();
    fs::write(dir.path().join("apple"), APPLE_DOUBLE).unwrap();
    dir
}

fn output_in(dir: &TempDir, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn output_of(script: &str) -> Vec<u8> {
    output_in(&workspace(), script)
}

fn zip_of(system: System, entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().system(system).compression_method(CompressionMethod::Stored);
    for (name, content) in entries {
        zip.start_file(*name, options).unwrap();
        zip.write_all(content).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

#[test]
fn a_tar_gives_the_files_that_its_maker_has_meant() {
    const UNWRAPPED: &str = "was taken as the volume itself";
    for (script, summary, note) in [
        ("tar -cf - -C data .", "list=milk", ""),
        ("tar -cf - -C data list", "list=milk", ""),
        ("tar -czf - data", "list=milk", UNWRAPPED),
        ("tar -cf - ./data/", "list=milk", UNWRAPPED),
        ("tar -cf - data/list", "list=milk", UNWRAPPED),
        ("ln data/list data/z; tar -cPf - \"$PWD/data\"", "list=milk z==list", UNWRAPPED),
        ("mkdir data/data; mv data/list data/data; tar -cf - data", "data/ data/list=milk", UNWRAPPED),
        ("rm apple; tar -cf - .", "data/ data/list=milk", ""),
        ("mv data uploads; tar -cf - uploads", "uploads/ uploads/list=milk", "warning: all files"),
        ("touch more; tar -cf - data more", "data/ data/list=milk more=", ""),
        ("mkdir none; tar -cf - -C none .", "", ""),
        ("cp apple ._data; cp apple data/._list; tar -cf - ._data data", "list=milk", "left out: 2"),
        ("printf mine >data/._list; tar -cf - -C data .", "._list=mine list=milk", ""),
        ("ln -s list data/a; mkfifo data/b; tar -cf - -C data .", "a=->list list=milk", "named pipes"),
        ("cd data; tar -cf ../a list; printf tea >list; tar -rf ../a list; cat ../a", "list=tea", ""),
        ("tar -cf - -C data list list", "list=milk", ""),
        ("cd data; touch b; tar -czf - list; tar -czf - b", "b= list=milk", ""),
        ("tar -cf a -C data .; head -c 700 a | gzip; tail -c +701 a | gzip", "list=milk", ""),
        ("tar -czf - -C data .; head -c 9000 /dev/zero", "list=milk", ""),
        ("tar -cf - -C data .; echo logout", "list=milk", ""),
        ("tar --format=v7 -cf - -C data .", "list=milk", ""),
        ("tar --format=posix --pax-option=comment=global -cf - -C data .", "list=milk", ""),
        ("tar --label=monday -g log -cf - -C data .", "list=milk", ""),
        ("touch data/b; tar -g log --exclude=b -cf - -C data .", "list=milk", "incremental"),
    ] {
        let result = imported(&output_of(script)).unwrap_or_else(|error| panic!("{script}: {error}"));
        result.check(summary, note, script);
    }
}

#[test]
fn a_directory_without_an_entry_gets_the_owner_of_all_files() {
    for (script, want) in [
        ("pack 999 600 list", (999, 999, 0o700)),
        ("pack 999 640 list", (999, 999, 0o750)),
        ("pack 999 644 list", (999, 999, 0o755 | UNOWNED)),
        ("mkdir -p a/b; mv list a/b; pack 999 600 a/b/list", (999, 999, 0o700)),
        ("pack 0 600 list", (0, 0, 0o755 | UNOWNED)),
        ("touch b; pack 999 600 list; pack 998 600 b", (0, 0, 0o755 | UNOWNED)),
        ("pack 999 751 .", (999, 999, 0o751)),
    ] {
        let dir = workspace();
        let pack = "pack() { tar --owner=:$1 --group=:$1 --mode=$2 -cf - $3; }";
        let archive = output_in(&dir, &format!("{pack}; cd data; {script}"));
        let disk = Disk::new(dir.path(), Reserve::default());
        let (draft, _) = import_upload(archive.as_slice(), &[], SIZE, dir.path(), &disk).unwrap();
        assert_eq!(draft.entries[0].kind, Kind::Directory);
        for entry in draft.entries.iter().filter(|entry| entry.kind == Kind::Directory) {
            assert_eq!((entry.user, entry.group, entry.mode), want, "{script}");
        }
    }
}

#[test]
fn nothing_that_an_archive_leaves_open_is_writable_by_all() {
    let nested: &[(&str, &[u8])] = &[("a/b/list", b"milk")];
    let tar = output_of("mkdir -p a/b; mv data/list a/b; tar --owner=:0 --mode=644 -cf - a/b/list");
    // For a tar, the file has an owner.
    for (archive, of_app) in [(tar, 3), (zip_of(System::Dos, nested), 4), (zip_of(System::Unix, nested), 4)] {
        let dir = workspace();
        let disk = Disk::new(dir.path(), Reserve::default());
        let (draft, _) = import_upload(archive.as_slice(), &[], SIZE, dir.path(), &disk).unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.entries = draft.entries;
        snapshot.give_unowned_to(101);
        let modes: Vec<u32> = snapshot.entries.iter().map(|entry| entry.mode & PERMISSIONS).collect();
        assert_eq!(modes, [0o755, 0o755, 0o755, 0o644]);
        assert_eq!(snapshot.entries.iter().filter(|entry| entry.user == 101).count(), of_app);
    }
}

#[test]
fn a_replaced_file_does_not_count_towards_the_size() {
    let script = "yes | head -c 800000 >big; tar -cf a big; tar -rf a big; cat a";
    assert_eq!(imported(&output_of(script)).unwrap().files["big"].len(), 800_000);
}

#[test]
fn sparse_files_and_long_names_are_read_in_every_format() {
    let dir = workspace();
    let long = format!("{}\n\n\u{e4}", "n".repeat(150));
    let path = |name: &str| dir.path().join("data").join(name);
    // The map of so many parts does not fit into one block.
    let scattered = File::create(path(&long)).unwrap();
    for part in 1..=60_u64 {
        scattered.write_all_at(part.to_string().as_bytes(), part * 50_000).unwrap();
    }
    File::create(path("hole")).unwrap().set_len(1 << 20).unwrap();
    fs::write(path("tail"), "start").unwrap();
    File::options().write(true).open(path("tail")).unwrap().set_len((1 << 20) + 5).unwrap();
    std::os::unix::fs::symlink(&long, path("link")).unwrap();
    let mut expected = BTreeMap::from([("link".to_owned(), format!("->{long}").into_bytes())]);
    for name in [long.as_str(), "hole", "tail", "list"] {
        expected.insert(name.to_owned(), fs::read(path(name)).unwrap());
    }
    for format in ["gnu", "oldgnu", "posix --sparse-version=0.0", "posix --sparse-version=0.1", "posix"] {
        let archive = output_in(&dir, &format!("tar --sparse --format={format} -cf - -C data ."));
        assert!(archive.len() < 1 << 20, "{format}: the holes are stored");
        let files = imported(&archive).unwrap().files;
        assert!(files == expected, "{format}: {:?}", files.keys());
    }
}

#[test]
fn holes_do_not_count_towards_the_size() {
    let dir = workspace();
    let archive = output_in(&dir, "truncate -s 9G big; printf end >>big; tar --sparse -cf - big");
    let disk = Disk::new(dir.path(), Reserve::default());
    let (draft, _) = import_upload(archive.as_slice(), &[], SIZE, dir.path(), &disk).unwrap();
    let Kind::File { bytes, blocks } = &draft.entries[1].kind else { panic!("{:?}", draft.entries) };
    assert_eq!(*bytes, (9 << 30) + 3);
    assert_eq!(blocks[0].number, (9 << 30) / BLOCK_BYTES as u64);
    assert_eq!(draft.staging.read(&blocks[0].hash).unwrap(), b"end");
}

#[test]
fn zip_and_zstandard_are_read() {
    let tar = output_of("tar -cf - -C data .");
    let frame = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
    let skippable_frame = b"\x50\x2a\x4d\x18\x01\0\0\0x".to_vec();
    let frames = [skippable_frame, frame(&tar[..700]), frame(&tar[700..]), vec![0; 100]].concat();
    let of_finder =
        zip_of(System::Unix, &[("data/list", b"milk"), ("__MACOSX/data/._list", APPLE_DOUBLE.as_bytes())]);
    for (case, archive, summary, note) in [
        ("zstd", frame(&tar), "list=milk", ""),
        ("several frames", frames, "list=milk", ""),
        ("Unix", zip_of(System::Unix, &[("a\\b", b"tea")]), "a\\b=tea", ""),
        ("Windows", zip_of(System::Dos, &[("a\\b", b"tea"), ("c", b"")]), "a/ a/b=tea c=", ""),
        ("macOS", of_finder, "list=milk", "left out: 1"),
    ] {
        imported(&archive).unwrap_or_else(|error| panic!("{case}: {error}")).check(summary, note, case);
    }
}

#[test]
fn what_cannot_be_read_is_refused_in_plain_words() {
    let zip = zip_of(System::Unix, &[("list", b"milk")]);
    let nested = zip_of(System::Unix, &[("inner.zip", &zip), ("more", &[1; 500])]);
    let mut flipped = zip.clone();
    let content_at = zip.windows(4).position(|bytes| bytes == b"milk").unwrap();
    flipped[content_at] ^= 1;
    let mut miscounted = zip_of(System::Unix, &[("a", b""), ("b", b"")]);
    let counts_at = miscounted.len() - 14;
    miscounted[counts_at..counts_at + 4].copy_from_slice(&[1, 0, 1, 0]);
    let zstd = zstd::encode_all(output_of("tar -cf - data").as_slice(), 1).unwrap();
    for (archive, why) in [
        (Vec::new(), "it is empty"),
        (output_of("tar -czf - -T /dev/null"), "has no files"),
        (zip_of(System::Unix, &[]), "has no files"),
        (b"\xfd7zXZ\0\0\x04".to_vec(), "compressed with xz"),
        (b"BZh91AY&SY".to_vec(), "compressed with bzip2"),
        (b"7z\xbc\xaf\x27\x1c\0\x04".to_vec(), "compressed with 7z"),
        (output_of("tar -czf - data | gzip"), "one layer"),
        (b"SQLite format 3\0\x10\0".to_vec(), "SQLite"),
        (vec![0xc3; 4096], "neither a tar nor a zip"),
        (output_of("tar -cf a data; head -c 1536 a"), "ends too early"),
        (output_of("tar -cf a data; head -c 1026 a"), "ends too early"),
        (output_of("tar -czf a data; head -c -4 a"), "ends too early"),
        (output_of("tar -cf a data; head -c 512 a; head -c 512 /dev/zero; tail -c +1025 a"), "is damaged"),
        (zstd[..zstd.len() - 1].to_vec(), "not a complete"),
        (zip[..zip.len() - 5].to_vec(), "not a complete"),
        (nested[..nested.len() - 300].to_vec(), "not a complete"),
        (flipped, "`list` is damaged"),
        (miscounted, "more files than it counts"),
        (zip_of(System::Dos, &[("..\\out", b"")]), "not a plain relative path"),
        (output_of("yes | head -c 2000000 >big; tar -czf - big"), "`size_mb`"),
        (output_of("head -c 20000000 /dev/zero | gzip -1"), "`size_mb`"),
    ] {
        let error = imported(&archive).expect_err(why);
        let text = error.to_string();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{why}: {text}");
        assert!(text.contains(why), "{why}: {text}");
        assert!(text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()), "{text}");
    }
}
