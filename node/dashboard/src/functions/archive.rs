//! A small package in memory. An edit copies the bytes of all other entries, so their modes, links and order stay.

use std::io::{self, Read, Write};
use std::ops::Range;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

/// The largest package that is opened, as uploaded and unpacked. It is held in memory for each request.
pub(super) const PACKED_BYTES_MAX: usize = 2 << 20;
const UNPACKED_BYTES_MAX: u64 = 8 << 20;
/// The largest file that is edited. Percent-encoded, it must fit into a form.
pub(super) const TEXT_BYTES_MAX: usize = 256 << 10;
const BLOCK_BYTES: usize = 512;
/// Names the package with the dependencies, if it is the first entry.
const DEPENDENCIES_FILE: &str = ".muster/dependencies";

#[derive(Default)]
pub(super) struct Archive {
    tar: Vec<u8>,
    entries: Vec<Entry>,
}

struct Entry {
    path: String,
    mode: u32,
    /// In the tar, with the headers that precede the content and the padding that follows it.
    whole: Range<usize>,
    /// `None` unless it is a regular file whose path is UTF-8.
    content: Option<Range<usize>>,
}

impl Archive {
    pub(super) fn open(package: &[u8]) -> io::Result<Self> {
        let too_large =
            || io::Error::other(format!("it unpacks to more than {} MiB", UNPACKED_BYTES_MAX >> 20));
        let mut tar = Vec::new();
        if package.starts_with(&[0x1f, 0x8b]) {
            GzDecoder::new(package).take(UNPACKED_BYTES_MAX + 1).read_to_end(&mut tar).map(drop)?
        } else {
            tar.extend_from_slice(package)
        }
        if tar.len() as u64 > UNPACKED_BYTES_MAX {
            return Err(too_large());
        }
        let mut entries: Vec<Entry> = Vec::new();
        for entry in tar::Archive::new(tar.as_slice()).entries()? {
            let entry = entry?;
            let start = usize::try_from(entry.raw_file_position()).map_err(|_| too_large())?;
            let end = usize::try_from(entry.size()).ok().and_then(|size| start.checked_add(size));
            let padded = end.and_then(|end| end.checked_next_multiple_of(BLOCK_BYTES));
            let Some(end) = end else {
                return Err(io::Error::other("it ends within a file"));
            };
            let Some(padded) = padded.filter(|padded| *padded <= tar.len()) else {
                return Err(io::Error::other("it ends within a file"));
            };
            let path = entry.path_bytes();
            let is_file = entry.header().entry_type().is_file() && str::from_utf8(&path).is_ok();
            entries.push(Entry {
                path: String::from_utf8_lossy(&path).trim_start_matches("./").to_owned(),
                mode: entry.header().mode().unwrap_or(0o644),
                whole: entries.last().map_or(0, |last| last.whole.end)..padded,
                content: is_file.then_some(start..end),
            });
        }
        Ok(Archive { tar, entries })
    }

    /// The paths of the files that can be edited, sorted.
    pub(super) fn texts(&self) -> Vec<&str> {
        let own = self.entries.iter().filter(|entry| entry.path != DEPENDENCIES_FILE);
        let mut paths: Vec<&str> =
            own.filter(|entry| self.text_of(entry).is_some()).map(|entry| entry.path.as_str()).collect();
        paths.sort_unstable();
        paths.dedup();
        paths
    }

    /// `None` if there is no such file, or a browser's text field would damage it.
    pub(super) fn text(&self, path: &str) -> Option<&str> {
        self.text_of(&self.entries[self.position(path)?])
    }

    /// The digest of the package whose files appear beside these.
    pub(super) fn dependencies(&self) -> Option<&str> {
        let first = self.entries.first().filter(|first| first.path == DEPENDENCIES_FILE)?;
        Some(self.text_of(first)?.trim())
    }

    /// The package in which `path` has this text, whose lines end with LF. A file with CRLF keeps that.
    pub(super) fn with_text(&self, path: &str, text: &str) -> io::Result<Vec<u8>> {
        let has_crlf = self.text(path).is_some_and(|old| old.contains('\r'));
        let text = if has_crlf { text.replace('\n', "\r\n") } else { text.to_owned() };
        let mut tar = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        let append = |tar: &mut Builder<GzEncoder<Vec<u8>>>, mode| {
            // Without a time of its own, the file gets that of the deployment.
            let mut header = Header::new_gnu();
            header.set_entry_type(EntryType::Regular);
            header.set_mode(mode);
            header.set_size(text.len() as u64);
            tar.append_data(&mut header, path, text.as_bytes())
        };
        let edited = self.position(path);
        for (index, entry) in self.entries.iter().enumerate() {
            if Some(index) == edited {
                append(&mut tar, entry.mode)?;
            } else if !is_bytecode_of(&entry.path, path) {
                tar.get_mut().write_all(&self.tar[entry.whole.clone()])?;
            }
        }
        if edited.is_none() {
            append(&mut tar, 0o644)?;
        }
        tar.into_inner()?.finish()
    }

    /// Of several entries with one path, the last one counts.
    fn position(&self, path: &str) -> Option<usize> {
        self.entries.iter().rposition(|entry| entry.path == path)
    }

    fn text_of(&self, entry: &Entry) -> Option<&str> {
        let content = entry.content.clone().filter(|content| content.len() <= TEXT_BYTES_MAX)?;
        let text = str::from_utf8(&self.tar[content]).ok()?;
        let [cr, lf, crlf] = ["\r", "\n", "\r\n"].map(|end| text.matches(end).count());
        (!text.contains('\0') && (cr == 0 || (cr, lf) == (crlf, crlf))).then_some(text)
    }
}

/// `muster up` adds bytecode that Python uses without looking at the source, so it would hide an edit.
fn is_bytecode_of(path: &str, source: &str) -> bool {
    let Some(module) = source.strip_suffix(".py") else { return false };
    let (directory, name) = module.split_at(module.rfind('/').map_or(0, |slash| slash + 1));
    let tag = path.strip_prefix(&format!("{directory}__pycache__/{name}."));
    tag.is_some_and(|tag| tag.ends_with(".pyc"))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = (String, EntryType, u32, Vec<u8>);

    fn pack(rows: &[Row]) -> Vec<u8> {
        let mut tar = Builder::new(Vec::new());
        for (path, kind, mode, content) in rows {
            let mut header = Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(*mode);
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, path, content.as_slice()).unwrap();
        }
        tar.into_inner().unwrap()
    }

    fn unpack(package: &[u8]) -> Vec<Row> {
        let mut tar = tar::Archive::new(GzDecoder::new(package));
        let rows = tar.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let mut content = Vec::new();
            entry.read_to_end(&mut content).unwrap();
            let header = entry.header();
            (
                entry.path().unwrap().display().to_string(),
                header.entry_type(),
                header.mode().unwrap(),
                content,
            )
        });
        rows.collect()
    }

    fn file(path: &str, mode: u32, content: &[u8]) -> Row {
        (path.to_owned(), EntryType::Regular, mode, content.to_vec())
    }

    #[test]
    fn an_edit_keeps_all_else_but_the_stale_bytecode() {
        let long = "long/".repeat(40);
        let mut rows = vec![
            file(DEPENDENCIES_FILE, 0o644, b"sha256:ab"),
            file(&format!("{long}__pycache__/app.cpython-311.pyc"), 0o644, b"\0old"),
            file(&format!("{long}app.py"), 0o755, b"a\r\nb\r\n"),
            file(&format!("{long}__pycache__/apple.cpython-311.pyc"), 0o644, b"\0other"),
            ("link".to_owned(), EntryType::Symlink, 0o777, Vec::new()),
            file("mixed.txt", 0o600, b"a\r\nb\n"),
            file("picture", 0o644, &[0xff; 700]),
        ];
        let archive = Archive::open(&pack(&rows)).unwrap();
        let edited = format!("{long}app.py");
        assert_eq!((archive.texts(), archive.dependencies()), (vec![edited.as_str()], Some("sha256:ab")));
        rows[2].3 = b"new\r\n".to_vec();
        rows.remove(1);
        assert_eq!(unpack(&archive.with_text(&edited, "new\n").unwrap()), rows);
    }

    #[test]
    fn damaged_and_large_packages_are_refused() {
        let whole = pack(&[file("a", 0o644, &[b'a'; 2000])]);
        assert!(Archive::open(&whole[..1500]).is_err() && Archive::open(&[b'x'; 2000]).is_err());
        let large = Archive::default().with_text("a", &"a".repeat(9 << 20)).unwrap();
        assert!(Archive::open(&large).is_err());
    }
}
