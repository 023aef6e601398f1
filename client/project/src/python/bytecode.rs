//! Compiles Python files, because instances would otherwise compile them at each start. The compiled
//! files are valid for any modification time of their source. Files that do not compile are skipped: some are templates, or for
//! other versions of Python.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

use super::super::tools::with_progress;
use super::super::{Files, walk};
use super::Interpreter;
use crate::failure::Failure;
use crate::terminal::note;

/// Compiles the files that `sources` lists into the same places below the folder that has this list. Python checks their
/// hashes, because an instance may rewrite its own files.
const COMPILE: &str = "
import sys
sys.path = [folder for folder in sys.path if folder]
import importlib.util, os, py_compile
for source in open(os.path.join(sys.argv[1], 'sources'), encoding='utf-8').read().split('\\0'):
    to = os.path.join(sys.argv[1], importlib.util.cache_from_source(source))
    py_compile.compile(source, to, quiet=2, invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH)
";

/// Compiles the installed packages in the folder `name` of `parent`.
pub(super) async fn compile_folder(parent: &Path, name: &str, interpreter: &Interpreter) {
    let Some(program) = interpreter.same_version().await else {
        return note(
            "instances start faster if this machine has the nodes' version of Python, which compiles the code",
        );
    };
    let mut python = command(program, parent);
    python.args([
        "-m",
        "compileall",
        "-qq",
        "-j0",
        "--invalidation-mode",
        "unchecked-hash",
        "-d",
        name,
        name,
    ]);
    let _status = with_progress("compileall", python.status()).await;
}

/// Adds the bytecode of a function's own files to its package.
pub(crate) async fn add_bytecode(files: &mut Files, interpreter: &Interpreter) -> Result<(), Failure> {
    let sources: Vec<&str> =
        files.own.iter().filter_map(|path| path.to_str()).filter(|path| path.ends_with(".py")).collect();
    if sources.is_empty() {
        return Ok(());
    }
    let Some(program) = interpreter.same_version().await else { return Ok(()) };
    let cannot = |why| Failure::failed(format!("cannot write a temporary file: {why}"));
    let to = tempfile::tempdir().map_err(cannot)?;
    std::fs::write(to.path().join("sources"), sources.join("\0")).map_err(cannot)?;
    let _status = command(program, &files.dir).args(["-Sc", COMPILE]).arg(to.path()).status().await;
    for path in walk::files(to.path(), |path, _| path != Path::new("sources"))? {
        files.built.files.insert(path.clone(), to.path().join(path));
    }
    files.built.temporary.push(to);
    Ok(())
}

fn command(program: &Path, dir: &Path) -> Command {
    let mut python = Command::new(program);
    python
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    python.env_remove("PYTHONPYCACHEPREFIX").env_remove("PYTHONOPTIMIZE").env_remove("PYTHONPATH");
    // The order of sets, and so the digest of the package, depends on it.
    python.env("PYTHONHASHSEED", "0");
    python
}
