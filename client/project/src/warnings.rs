//! Names the files of a package that should probably not be uploaded as they are.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use muster_files::program;

use super::Files;
use super::walk::{IGNORE_FILE, Rules};
use crate::terminal::note;

const SHOWN_MAX: usize = 8;
/// How the file begins that Git has in place of a large one.
const LFS_POINTER: &[u8] = b"version https://git-lfs.";

pub(super) fn of_package(files: &Files, command: &[String]) {
    let private = private_files(&files.dir, &files.own);
    if !private.is_empty() {
        let mut names: Vec<String> =
            private.iter().take(SHOWN_MAX).map(|path| path.display().to_string()).collect();
        names.extend((private.len() > SHOWN_MAX).then(|| format!("and {} more", private.len() - SHOWN_MAX)));
        note(&format!(
            "packing {}, which nodes store unencrypted\n  \
             `muster secret import` makes secrets of the variables, and a line in {IGNORE_FILE} leaves a file out",
            names.join(", ")
        ));
    }
    absent(files).iter().take(SHOWN_MAX).for_each(|message| note(message));
    for (name, problem) in broken_programs(&files.dir, command) {
        note(&format!("warning: `{name}` may not run, because {problem}"));
    }
}

/// What the package lacks, although the directory seems to have it.
fn absent(files: &Files) -> Vec<String> {
    let caches = files.caches.iter().map(|path| {
        let path = path.display();
        format!("warning: leaving out {path}, which is marked as a cache: add `!{path}` to {IGNORE_FILE} if the function needs it")
    });
    let is_pointer = |path: &&PathBuf| {
        let file = files.dir.join(path);
        file.metadata().is_ok_and(|found| (120..150).contains(&found.len()))
            && std::fs::read(file).is_ok_and(|text| text.starts_with(LFS_POINTER))
    };
    let pointers = files.own.iter().filter(is_pointer);
    let pointers = pointers
        .map(|path| format!("warning: {} is only a pointer of Git LFS: run `git lfs pull`", path.display()));
    caches.chain(pointers).collect()
}

/// The `.env` files, unless `.musterignore` includes them by name.
fn private_files(dir: &Path, files: &[PathBuf]) -> BTreeSet<PathBuf> {
    let mut own = Rules::new(dir, IGNORE_FILE);
    let is_private =
        |file: &&PathBuf| file.ends_with(".env") && !own.matched(&dir.join(file), false).is_whitelist();
    files.iter().filter(is_private).cloned().collect()
}

/// The command's program and shell scripts, if they are files of the function that Linux would not run.
fn broken_programs<'a>(dir: &Path, command: &'a [String]) -> Vec<(&'a str, String)> {
    let is_for_shell = command.first().is_some_and(|first| first == "sh" || first == "bash");
    let problem = |(index, word): (usize, &'a String)| {
        let head =
            program::head(&Some(dir.join(word)).filter(|file| file.starts_with(dir) && file.is_file())?)?;
        let found = match index {
            0 => program::format_problem(&head),
            _ => {
                if is_for_shell {
                    program::script_problem(&head)
                } else {
                    None
                }
            }
        };
        Some((word.as_str(), found?))
    };
    command.iter().enumerate().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::folder;
    use super::super::walk;
    use super::*;

    #[test]
    fn files_that_usually_hold_secrets_are_named() {
        let dir = folder(&[(".musterignore", "!/.env"), (".env", ""), ("lib/.env", "")]);
        let found = private_files(dir.path(), &walk::sources(dir.path(), &[]).unwrap());
        assert_eq!(found, [PathBuf::from("lib/.env")].into());
    }

    #[test]
    fn what_a_function_may_need_is_packed_or_named() {
        let pointer =
            format!("version https://git-lfs.github.com/spec/v1\noid sha256:{}\nsize 9000\n", "0".repeat(64));
        let dir = folder(&[
            (".musterignore", "!wanted\nunwanted"),
            ("hub/CACHEDIR.TAG", ""),
            ("hub/models--a--b/blobs/c", ""),
            ("model.bin", &pointer),
            ("other/CACHEDIR.TAG", ""),
            ("target/CACHEDIR.TAG", ""),
            ("unwanted/CACHEDIR.TAG", ""),
            ("wanted/CACHEDIR.TAG", ""),
        ]);
        let files = Files::list(dir.path(), super::super::Built::default()).unwrap();
        let packed = ["hub/CACHEDIR.TAG", "hub/models--a--b/blobs/c", "model.bin", "wanted/CACHEDIR.TAG"];
        assert_eq!(files.own, packed.map(PathBuf::from));
        let [cache, pointer] = &absent(&files)[..] else { panic!("{:?}", absent(&files)) };
        assert!(cache.contains("add `!other` to") && pointer.contains("model.bin is only a pointer"));
    }

    #[test]
    fn windows_line_ends_count_only_where_they_break_a_program() {
        let dir = folder(&[("a.sh", "echo\r\n"), ("a.py", "#!/usr/bin/env python3\r\n"), ("b.sh", "echo\n")]);
        for (command, is_broken) in
            [("sh a.sh", true), ("./a.py", true), ("python3 a.py", false), ("sh b.sh", false)]
        {
            let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
            assert_eq!(!broken_programs(dir.path(), &words).is_empty(), is_broken, "{command}");
        }
    }
}
