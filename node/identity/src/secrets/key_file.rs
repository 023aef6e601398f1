//! The file with the keys that encrypt secrets: one key a line, in hexadecimal. It is outside of the data directory, so
//! that a copy of the data reveals no secret.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;
use muster_files::atomic;

use super::sealing::SealingKey;

/// Reads the keys. Empty if there is no such file.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<SealingKey>> {
    let text = match muster_files::text::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.with_context(|| format!("cannot read `secrets.key_file` {}", path.display()))?,
    };
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let keys: Option<Vec<SealingKey>> = lines.map(SealingKey::parse).collect();
    keys.with_context(|| {
        format!(
            "`secrets.key_file` {} must have lines of 64 hexadecimal digits, one for each key",
            path.display()
        )
    })
}

/// Adds keys to the file, unless it has them. Nodes on one host may share the file.
pub(super) fn add(path: &Path, new: &[SealingKey]) -> anyhow::Result<()> {
    // There may be no file yet, or a file system without locks.
    let _alone = lock(path).ok();
    let mut keys = read(path)?;
    let before = keys.len();
    for key in new {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    if keys.len() == before {
        return Ok(());
    }
    let text: String = keys.iter().map(|key| key.reveal() + "\n").collect();
    atomic::write_shared(path, text.as_bytes(), atomic::PRIVATE)
        .with_context(|| format!("cannot write `secrets.key_file` {}", path.display()))
}

/// Keeps another node from replacing the file by one that lacks a new key.
fn lock(path: &Path) -> io::Result<File> {
    loop {
        let file = File::open(path)?;
        file.lock()?;
        if file.metadata()?.ino() == path.metadata()?.ino() {
            return Ok(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn keys_are_added_and_never_lost() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.key");
        let [one, two] = ["one", "two"].map(SealingKey::from_founders_secret);
        assert!(read(&path).unwrap().is_empty());
        add(&path, std::slice::from_ref(&one)).unwrap();
        add(&path, &[one.clone(), two.clone()]).unwrap();
        assert_eq!(read(&path).unwrap(), [one, two]);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        fs::write(&path, "no key").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("64 hexadecimal digits"));
    }
}
