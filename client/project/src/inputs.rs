//! What a package manager installs dependencies from: the files that list them, and the local files and folders that these
//! name.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use super::walk;
use crate::failure::Failure;

const PACKAGE: &str = "package.json";
const LOCK: &str = "package-lock.json";
const SHRINKWRAP: &str = "npm-shrinkwrap.json";
const NPMRC: &str = ".npmrc";
/// The parts of a `package.json` that list dependencies.
const DEPENDENCIES: [&str; 4] =
    ["dependencies", "devDependencies", "optionalDependencies", "peerDependencies"];
/// Folders that building a local dependency creates in it.
const BUILT: [&str; 4] = ["build", "dist", "node_modules", ".egg-info"];

/// Changes whenever `settings` or one of the files does, or one in the folders. Another release may pack less of an installation.
pub(super) fn hash(settings: &str, inputs: &BTreeSet<PathBuf>) -> Result<Vec<u8>, Failure> {
    let mut hash = Sha256::new_with_prefix(Sha256::digest(settings));
    hash.update(env!("CARGO_PKG_VERSION"));
    let mut add = |name: &Path, file: &Path| {
        let text =
            fs::read(file).map_err(|why| Failure::Usage(format!("cannot read {}: {why}", file.display())))?;
        hash.update(name.as_os_str().as_encoded_bytes());
        hash.update([0]);
        hash.update(Sha256::digest(text));
        Ok::<_, Failure>(())
    };
    for input in inputs {
        if !input.is_dir() {
            add(Path::new(input.file_name().unwrap_or_default()), input)?;
            continue;
        }
        for path in walk::sources(input, &[])? {
            let is_built =
                |part: &std::ffi::OsStr| BUILT.iter().any(|end| part.to_string_lossy().ends_with(end));
            if !path.iter().any(is_built) && input.join(&path).is_file() {
                add(&path, &input.join(&path))?;
            }
        }
    }
    Ok(hash.finalize().to_vec())
}

/// What npm needs to install the dependencies of a function in another folder.
#[derive(Debug, Default)]
pub(super) struct NpmInputs {
    /// The names and contents of the files to write there.
    files: Vec<(&'static str, Vec<u8>)>,
    pub(super) inputs: BTreeSet<PathBuf>,
    pub(super) has_lock: bool,
    /// Whether some dependency is a local file or folder. The lock file has no entries for these any more.
    pub(super) has_local: bool,
}

impl NpmInputs {
    /// Reads the files in `dir`. Paths of local dependencies become absolute.
    pub(super) fn read(dir: &Path) -> Result<NpmInputs, Failure> {
        let mut npm = NpmInputs::default();
        for name in [PACKAGE, LOCK, SHRINKWRAP, NPMRC] {
            let path = dir.join(name);
            match muster_files::text::read_ascii(&path) {
                Ok(text) => npm.files.push((name, text)),
                Err(why) if why.kind() == io::ErrorKind::NotFound => continue,
                Err(why) => return Err(Failure::Usage(format!("cannot read {}: {why}", path.display()))),
            }
            npm.inputs.insert(path);
        }
        npm.has_lock = npm.files.iter().any(|(name, _)| [LOCK, SHRINKWRAP].contains(name));
        let mut local = BTreeSet::new();
        let mut changed = Vec::new();
        for (name, text) in &npm.files {
            // npm itself explains what is wrong with a file that is no JSON.
            let Ok(mut json) = serde_json::from_slice::<Value>(text) else { continue };
            let Some(object) = json.as_object_mut() else { continue };
            match *name {
                PACKAGE => make_absolute(dir, object, &mut local),
                _ => forget_local(dir, object, &mut local),
            }
            changed.push((*name, json.to_string().into_bytes()));
        }
        if !local.is_empty() {
            npm.files.retain(|(name, _)| *name == NPMRC);
            npm.files.extend(changed);
            npm.has_local = true;
            npm.inputs.extend(local);
        }
        Ok(npm)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.files.iter().map(|(name, _)| *name)
    }

    pub(super) fn write(&self, to: &Path) -> io::Result<()> {
        self.files.iter().try_for_each(|(name, text)| fs::write(to.join(name), text))
    }
}

/// The path that the version of an npm dependency names.
pub(super) fn local_path(version: &str) -> Option<&str> {
    let is_path = ["./", "../", "/"].iter().any(|start| version.starts_with(start));
    version.strip_prefix("file:").or(is_path.then_some(version))
}

/// Makes the paths of local dependencies absolute, and adds them to `local`.
fn make_absolute(dir: &Path, package: &mut Map<String, Value>, local: &mut BTreeSet<PathBuf>) {
    let lists =
        DEPENDENCIES.iter().filter_map(|list| Some((*list, package.get(*list)?.as_object()?.clone())));
    for (name, mut list) in lists.collect::<Vec<_>>() {
        for version in list.values_mut() {
            if let Some(path) = version.as_str().and_then(local_path) {
                let path = dir.join(path);
                *version = format!("file:{}", path.display()).into();
                local.insert(path);
            }
        }
        package.insert(name.to_owned(), list.into());
    }
}

/// Removes local dependencies from a lock file, so that npm copies them again. The versions of others stay.
fn forget_local(dir: &Path, lock: &mut Map<String, Value>, local: &mut BTreeSet<PathBuf>) {
    let Some(packages) = lock.get_mut("packages").and_then(Value::as_object_mut) else { return };
    packages.retain(|path, package| {
        let is_file = package["resolved"].as_str().is_some_and(|from| from.starts_with("file:"));
        path.is_empty() || path.starts_with("node_modules/") && !is_file && package["link"] != true
    });
    if let Some(own) = packages.get_mut("").and_then(Value::as_object_mut) {
        make_absolute(dir, own, local);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_covers_every_referenced_file() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("f");
        let lib = parent.path().join("lib");
        let write = |path: &str, text: &str| {
            let path = parent.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let requirements = "# not.txt\n-r more/base.txt\n--constraint=c.txt\nsix==1.16.0\n../lib[x] ; python_version > '3'\n";
        let package =
            r#"{"name": "f", "dependencies": {"lib": "file:../lib", "own": "./more", "ms": "^2.1.0"}}"#;
        let lock = r#"{"packages": {
            "": {"dependencies": {"lib": "file:../lib"}}, "../lib": {},
            "node_modules/lib": {"resolved": "../lib", "link": true}, "node_modules/ms": {"version": "2.1.3"}}}"#;
        for (path, text) in [
            ("f/requirements.txt", requirements),
            ("f/more/base.txt", "-r deep.txt"),
            ("f/more/deep.txt", "requests"),
            ("f/c.txt", "six<2"),
            ("f/not.txt", ""),
            ("f/package.json", package),
            ("f/package-lock.json", lock),
            ("f/.npmrc", "registry=https://npm.example"),
            ("lib/src/lib.py", "1"),
        ] {
            write(path, text);
        }
        let python =
            || hash("", &super::super::python::Dependencies::read(&dir).unwrap().unwrap().local).unwrap();
        let npm = || {
            NpmInputs::read(&dir)
                .and_then(|npm| hash("", &npm.inputs))
                .unwrap_or_else(|_| panic!("they exist"))
        };
        for (path, counts, counts_for_npm) in [
            ("f/more/deep.txt", false, true),
            ("f/not.txt", false, false),
            ("f/.npmrc", false, true),
            ("lib/src/lib.py", true, true),
            ("lib/build/lib.py", false, false),
        ] {
            let before = (python(), npm());
            let text = fs::read_to_string(parent.path().join(path)).unwrap_or_default();
            write(path, &format!("{text}\n"));
            assert_eq!((python() != before.0, npm() != before.1), (counts, counts_for_npm), "{path}");
        }

        let to = tempfile::tempdir().unwrap();
        let npm = NpmInputs::read(&dir).unwrap_or_else(|_| panic!("the files exist"));
        npm.write(to.path()).unwrap();
        let read = |name: &str| -> Value {
            serde_json::from_slice(&fs::read(to.path().join(name)).unwrap()).unwrap()
        };
        assert_eq!(read(PACKAGE)["dependencies"]["lib"], format!("file:{}", dir.join("../lib").display()));
        assert_eq!(read(PACKAGE)["dependencies"]["ms"], "^2.1.0");
        let locked = read(LOCK)["packages"].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(locked, ["", "node_modules/ms"]);
        assert!(npm.has_local && to.path().join(NPMRC).is_file() && lib.is_dir());
    }
}
