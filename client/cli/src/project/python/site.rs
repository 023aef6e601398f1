//! Makes a folder of installed packages work on a node as a virtual environment would.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::super::platform::write_script;

const SHEBANG: &str = "#!/usr/bin/env python3";
/// Python reads `.pth` files only in site directories, and imports this module at its start.
const SITECUSTOMIZE: &str = r#"import os, site
here = os.path.dirname(os.path.abspath(__file__))
site.addsitedir(here)
os.environ["PATH"] = os.path.join(here, "bin") + os.pathsep + os.environ.get("PATH", os.defpath)
"#;

/// `own_scripts`: the project's own programs, with their entry points.
pub(super) fn complete(packages: &Path, own_scripts: &BTreeMap<String, String>) -> io::Result<()> {
    let bin = packages.join("bin");
    // Installers name this machine's interpreter.
    for script in entries(&bin) {
        let text = fs::read(&script).unwrap_or_default();
        let (first, rest) = text.split_at(text.iter().position(|byte| *byte == b'\n').unwrap_or(0));
        let is_python = String::from_utf8_lossy(first).contains("python") || rest.starts_with(b"\n'''exec'");
        if first.starts_with(b"#!") && is_python {
            write_script(&script, &[SHEBANG.as_bytes(), rest].concat())?;
        }
    }
    // On Windows they write `.exe` files.
    let declared = entries(packages).flat_map(|folder| console_scripts(&folder.join("entry_points.txt")));
    for (name, entry_point) in declared.chain(own_scripts.clone()) {
        if let Some(script) = launcher(&entry_point).filter(|_| !name.contains(['/', '\\'])) {
            write_script(&bin.join(name), script.as_bytes())?;
        }
    }
    let customize = packages.join("sitecustomize.py");
    let has_pth = entries(packages).any(|file| file.extension().is_some_and(|end| end == "pth"));
    if (has_pth || bin.is_dir()) && !customize.exists() {
        fs::write(customize, SITECUSTOMIZE)?;
    }
    Ok(())
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths.into_iter()
}

fn console_scripts(file: &Path) -> Vec<(String, String)> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let section = text.lines().map(str::trim).skip_while(|line| *line != "[console_scripts]").skip(1);
    let pairs = section.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    pairs.map(|(name, entry_point)| (name.trim().to_owned(), entry_point.to_owned())).collect()
}

/// A script for an entry point of the form `module:object.attribute [extras]`.
fn launcher(entry_point: &str) -> Option<String> {
    let (module, function) = entry_point.split('[').next()?.split_once(':')?;
    let (module, function) = (module.trim(), function.trim());
    let object = function.split('.').next()?;
    Some(format!(
        "{SHEBANG}\nimport sys\nfrom {module} import {object}\nif __name__ == '__main__':\n    sys.exit({function}())\n"
    ))
}
