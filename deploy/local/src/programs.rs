use std::env;
use std::path::{Path, PathBuf};

use crate::Error;

/// Finds an installed program of Muster: in `MUSTER_BIN_DIR` if that is set, else beside the running program, else in
/// `PATH`.
///
/// # Errors
/// With the places that were searched.
pub fn find_program(name: &str) -> Result<PathBuf, Error> {
    let own = env::current_exe().ok();
    let beside = own.as_deref().and_then(Path::parent);
    if let Some(dir) = env::var_os("MUSTER_BIN_DIR").filter(|dir| !dir.is_empty()) {
        return in_folder(Path::new(&dir), name)
            .ok_or_else(|| Error::refused(format!("MUSTER_BIN_DIR ({}) has no {name}", dir.display())));
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut folders = beside.map(Path::to_owned).into_iter().chain(env::split_paths(&path));
    folders.find_map(|dir| in_folder(&dir, name)).ok_or_else(|| {
        let beside = beside.map(|dir| format!("in {} or ", dir.display())).unwrap_or_default();
        Error::refused(format!(
            "there is no {name} {beside}in PATH: install it, or set MUSTER_BIN_DIR to the directory that has it"
        ))
    })
}

/// The program's absolute path, if the folder has it.
fn in_folder(dir: &Path, name: &str) -> Option<PathBuf> {
    let path = std::path::absolute(dir.join(name)).ok()?;
    path.is_file().then_some(path)
}
