//! Finds the `.env` files from which a copy of an app would load the variables of production.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::dotenv::Dotenv;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::ignored::{Ignored, Kept};
use crate::secret_variables::{has_variables, is_script, words_of};
use crate::walk::{self, IGNORE_FILE};

/// Loaders read a file with such a name only in that mode.
const OTHER_MODES: [&str; 6] = ["ci", "dev", "development", "test", "testing", "tests"];
const LIBRARIES: [&str; 2] = ["node_modules", "vendor"];

/// The files that a build or a package would have, each with its variables.
pub fn read(dir: &Path, file: &FunctionFile) -> Result<BTreeMap<PathBuf, Dotenv>, Failure> {
    if crate::image::is_from_registry(dir, file) {
        return Ok(BTreeMap::new());
    }
    let is_for_others = |path: &Path| {
        words_of(&path.to_string_lossy()).any(|word| {
            file.declares_environment(word) || OTHER_MODES.contains(&word) || LIBRARIES.contains(&word)
        })
    };
    let mut paths = walk::sources(dir, &LIBRARIES)?;
    Ignored::take_from(dir, &mut paths, &Kept::default());
    paths.retain(|path| has_variables(path) && !is_for_others(path) && dir.join(path).is_file());
    let mut files = BTreeMap::new();
    for path in paths {
        match Dotenv::read(&dir.join(&path)) {
            Ok(dotenv) => drop(files.insert(path, dotenv)),
            // One that no command names is for a developer's shell, as that of direnv is.
            Err(_) if is_script(&path) && !is_in_commands(file, &path) => {}
            Err(why) => {
                return Err(Failure::Usage(format!(
                    "{why}\n  so its variables cannot be kept from a copy: correct the file, or list it in {IGNORE_FILE}"
                )));
            }
        }
    }
    Ok(files)
}

fn is_in_commands(file: &FunctionFile, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    crate::commands::lines_of(file).chain(&file.build).any(|line| line.contains(&*name))
}
