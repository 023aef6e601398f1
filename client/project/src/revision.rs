//! An accessory that runs a command of its app restarts when a file changes that the command names, but not with the rest of the app.

use std::fs::File;
use std::io;
use std::path::{Component, Path, PathBuf};

use data_encoding::HEXLOWER;
use muster_api::FunctionSpec;
use sha2::{Digest, Sha256};

use super::commands::Words;
use crate::failure::Failure;
use crate::files::Files;

/// Sets the `revision` of each such accessory that has none. `files`: the package, unless the app is an image.
pub(super) fn set_all(dir: &Path, files: Option<&Files>, spec: &mut FunctionSpec) -> Result<(), Failure> {
    for accessory in spec.accessories.values_mut().filter(|it| it.runs_code_of_app() && it.revision.is_none())
    {
        let words = Words::of_lines(dir, accessory.command.iter().flatten());
        let mut hash = Sha256::new();
        for path in words.iter().filter_map(|word| file_named(dir, files, word)) {
            let digest = digest_of(&path)
                .map_err(|why| Failure::failed(format!("cannot read {}: {why}", path.display())))?;
            hash.update(digest);
        }
        accessory.revision = Some(HEXLOWER.encode(&hash.finalize()[..16]));
    }
    Ok(())
}

/// Where this machine has the project's file that a word names, if it names one.
fn file_named(dir: &Path, files: Option<&Files>, word: &str) -> Option<PathBuf> {
    let path = Path::new(word.trim_start_matches("./"));
    if !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return None;
    }
    let found = match files {
        Some(files) => files.origin_of(path)?,
        None => dir.join(path),
    };
    found.is_file().then_some(found)
}

fn digest_of(path: &Path) -> io::Result<String> {
    Ok(crate::package::digest_of(&mut File::open(path)?)?.0)
}

#[cfg(test)]
mod tests {
    use super::super::tests::folder;
    use super::*;
    use crate::tools::Built;

    fn revision_after_editing(edited: &str) -> Option<String> {
        let dir = folder(&[
            ("start.sh", "python3 db.py --config=db.conf local.db\n"),
            ("db.py", ""),
            ("db.conf", ""),
            ("app.py", ""),
            ("local.db", ""),
            (".musterignore", "local.db"),
        ]);
        std::fs::write(dir.path().join(edited), "edited").unwrap();
        let files = Files::list(dir.path(), Built::default()).unwrap();
        let text = "accessories.db = { command = ['sh', './start.sh'] }\naccessories.cache.image = 'redis'";
        let mut spec: FunctionSpec = toml::from_str(text).unwrap();
        set_all(dir.path(), Some(&files), &mut spec).unwrap();
        assert_eq!(spec.accessories["cache"].revision, None);
        spec.accessories["db"].revision.clone()
    }

    #[test]
    fn only_the_packed_files_that_the_command_names_count() {
        let unchanged = revision_after_editing("README");
        for (edited, counts) in
            [("start.sh", true), ("db.py", true), ("db.conf", true), ("app.py", false), ("local.db", false)]
        {
            assert_eq!(revision_after_editing(edited) != unchanged, counts, "{edited}");
        }
    }
}
