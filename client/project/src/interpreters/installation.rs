//! Finds the interpreters on this machine that would run on the nodes.

use std::env;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::super::platform::{self, Target};
use super::super::range::{dotted, numbers};
use super::super::tools::{self, output_of};
use super::super::walk::entries;
use super::{Declared, Language};
use crate::terminal::note;

/// Lists installations, or directories of them, as `PATH` does.
const VARIABLE: &str = "MUSTER_INTERPRETERS";
/// The minor versions of Python 3 that uv may offer.
const DOWNLOADS: std::ops::RangeInclusive<u64> = 8..=30;

/// A directory with `bin` and `lib`.
#[derive(Clone, Debug)]
pub(crate) struct Installation {
    pub(super) language: Language,
    pub(crate) dir: PathBuf,
    pub(crate) version: Vec<u64>,
}

impl Installation {
    /// `None` unless `dir` has the interpreter for the nodes' platform.
    pub(super) async fn at(language: Language, dir: &Path, target: &Target) -> Option<Installation> {
        let dir = dunce::canonicalize(dir).ok()?;
        let real = dunce::canonicalize(dir.join("bin").join(language.program())).ok()?;
        let head = muster_files::program::head(&real)?;
        // The field `e_machine` of ELF.
        let machine = if target.architecture == "aarch64" { 183 } else { 62 };
        if !head.starts_with(b"\x7fELF") || head.get(18) != Some(&machine) {
            return None;
        }
        let version = if target.is_native() {
            ask_version(&real).await?
        } else {
            version_in_header(language, &dir, &real)?
        };
        let found = Installation { language, dir, version };
        (language == Language::Node || found.dir.join(found.library()).join("os.py").is_file())
            .then_some(found)
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.dir.join("bin").join(self.language.program())
    }

    /// The directory in it with Python's standard library, or with npm.
    pub(super) fn library(&self) -> String {
        match self.language {
            Language::Python => format!("lib/python{}", dotted(&self.version, 2)),
            Language::Node => "lib/node_modules/npm".to_owned(),
        }
    }
}

/// Those that the user names, then those of uv, pyenv and nvm.
pub(crate) async fn installations(language: Language, target: &Target) -> Vec<Installation> {
    let mut places: Vec<_> = env::var_os(VARIABLE).iter().flat_map(env::split_paths).collect();
    let home_of = |variable, default| {
        env::var_os(variable).map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(default)))
    };
    match language {
        Language::Node => places.extend(home_of("NVM_DIR", ".nvm").map(|nvm| nvm.join("versions/node"))),
        Language::Python => {
            let of_uv = output_of(Command::new("uv").args(["python", "dir", "--color=never"])).await;
            places.extend(of_uv.map(PathBuf::from));
            // pyenv compiles against the libraries of this machine, so the nodes must have the same system.
            let glibc = output_of(Command::new("getconf").arg("GNU_LIBC_VERSION")).await;
            let glibc = glibc.and_then(|text| platform::glibc_minor(text.strip_prefix("glibc ")?));
            if target.is_this_machine || glibc.is_some() && glibc == target.glibc {
                places.extend(home_of("PYENV_ROOT", ".pyenv").map(|pyenv| pyenv.join("versions")));
            }
        }
    }
    let mut found = Vec::new();
    for place in places {
        for dir in entries(&place).chain([place]) {
            found.extend(Installation::at(language, &dir, target).await);
        }
    }
    found
}

/// Has uv download the acceptable Python that is nearest to the nodes'. Returns whether it did.
pub(super) async fn download_python(wanted: &Declared, of_nodes: &[u64], target: &Target) -> bool {
    let acceptable = DOWNLOADS.filter(|minor| wanted.accepts(&[3, *minor, u64::MAX]));
    let nearest = acceptable.min_by_key(|minor| minor.abs_diff(of_nodes.get(1).copied().unwrap_or(0)));
    let Some(minor) = nearest else { return false };
    if !platform::is_installed("uv") {
        return false;
    }
    note(&format!("asking uv for Python 3.{minor}"));
    let mut uv = Command::new("uv");
    uv.args([
        "python",
        "install",
        "--quiet",
        &format!("cpython-3.{minor}-linux-{}-gnu", target.architecture),
    ]);
    // Otherwise it would become one of the user's programs.
    uv.envs([("UV_PYTHON_INSTALL_BIN", "0"), ("UV_PYTHON_INSTALL_REGISTRY", "0")]);
    tools::check(uv, wanted.file).await.is_ok()
}

pub(crate) async fn ask_version(program: &Path) -> Option<Vec<u64>> {
    let text = output_of(Command::new(program).arg("--version")).await?;
    text.split_whitespace().map(numbers).find(|version| !version.is_empty())
}

/// For an interpreter that does not run here.
fn version_in_header(language: Language, dir: &Path, program: &Path) -> Option<Vec<u64>> {
    let (file, prefix, last) = match language {
        Language::Python => ("patchlevel.h", "PY", "MICRO"),
        Language::Node => ("node_version.h", "NODE", "PATCH"),
    };
    let text = std::fs::read_to_string(dir.join("include").join(program.file_name()?).join(file)).ok()?;
    let defined = |part| {
        let start = format!("#define {prefix}_{part}_VERSION");
        text.lines().find_map(|line| line.strip_prefix(&start)?.trim().parse().ok())
    };
    ["MAJOR", "MINOR", last].into_iter().map(defined).collect()
}
