//! Installs the project itself, as an editable installation would: its modules stay in its directory. The result is packed with
//! the code, so a change of the code or its version leaves the layer of dependencies as it is.

mod metadata;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_api::FunctionSpec;
use serde_json::Value;

pub(super) use metadata::Metadata;

use super::super::detect::regex;
use super::super::document::{at, list, text, texts};
use super::super::tools::{self, Built, cannot_write};
use super::super::{credentials, ignored, inputs, walk};
use super::{Dependencies, Installer, Interpreter, pyproject, site};
use crate::failure::Failure;
use crate::terminal::note;

/// A site directory, at the same path in the project and in the package. `site_hook.py` adds it.
pub(super) const SITE: &str = ".muster/site";
/// Build backends that compile.
const COMPILING: [&str; 3] = ["maturin", "mesonpy", "scikit_build_core.build"];
/// The settings of steps that generate files.
const HOOKS: [&str; 3] =
    ["tool.hatch.build.hooks", "tool.hatch.build.targets.wheel.hooks", "tool.poetry.build"];
/// Where backends are told the directories with the modules. The first has the key `""`.
const ROOT_SETTINGS: [&str; 4] = [
    "tool.setuptools.package-dir.",
    "tool.setuptools.packages.find.where",
    "tool.pdm.build.package-dir",
    "tool.uv.build-backend.module-root",
];

#[derive(Clone, Debug)]
pub(super) struct Own {
    pub(super) file: &'static str,
    pub(super) metadata: Metadata,
    /// Whether only the build backend knows all of the metadata or the modules.
    pub(super) needs_backend: bool,
    /// Whether it can run if the backend fails.
    can_do_without: bool,
    /// The directories with its modules.
    roots: Vec<String>,
}

impl Own {
    /// `None` if the folder has no metadata. `file` is its `pyproject.toml`.
    pub(super) fn read(dir: &Path, file: &Value) -> Option<Own> {
        let mentions = |name, part| tools::read_lines(&dir.join(name)).is_ok_and(|text| text.contains(part));
        let has_setup = mentions("setup.py", "setuptools") || mentions("setup.py", "distutils");
        let is_poetry = at(file, "tool.poetry").is_some();
        let name = if at(file, "project").is_some() || is_poetry {
            pyproject::FILE
        } else if has_setup {
            "setup.py"
        } else {
            mentions("setup.cfg", "install_requires").then_some("setup.cfg")?
        };
        let dynamic: Vec<_> = if is_poetry { Vec::new() } else { texts(file, "project.dynamic").collect() };
        let compiles =
            text(file, "build-system.build-backend").is_some_and(|backend| COMPILING.contains(&backend));
        let can_do_without = name == pyproject::FILE && !compiles && !dynamic.contains(&"dependencies");
        let of_hatch = texts(file, "tool.hatch.build.targets.wheel.packages")
            .filter_map(|path| Some(path.trim_end_matches('/').rsplit_once('/')?.0));
        let of_poetry = list(file, "tool.poetry.packages").filter_map(|package| text(package, "from"));
        let roots = ROOT_SETTINGS.iter().flat_map(|key| texts(file, key)).chain(of_hatch).chain(of_poetry);
        let has_hook = HOOKS.iter().any(|key| at(file, key).is_some()) || dir.join("pdm_build.py").is_file();
        Some(Own {
            file: name,
            metadata: Metadata::of_pyproject(file),
            needs_backend: !can_do_without || has_setup || has_hook || !dynamic.is_empty(),
            can_do_without,
            roots: roots.map(str::to_owned).collect(),
        })
    }
}

/// Whether a command begins with a script that only the build backend can make. An argument, as in `celery -A shop`, is none.
pub(super) fn has_script(dir: &Path, spec: &FunctionSpec) -> bool {
    let commands = spec.command.iter().chain(spec.workers.values().map(|worker| &worker.command));
    let programs: Vec<_> = commands.filter_map(|command| command.first()).map(String::as_str).collect();
    let script = regex(r#"(?:^|["'\s])([\w.-]+) *= *[\w.]+:\w"#);
    let texts = ["setup.py", "setup.cfg"].map(|name| tools::read_lines(&dir.join(name)).unwrap_or_default());
    texts.iter().flat_map(|text| script.captures_iter(text)).any(|found| programs.contains(&&found[1]))
}

/// Also adds the requirements that only the build backend knows to `needs`.
pub(super) async fn install(
    dir: &Path,
    needs: &mut Dependencies,
    interpreter: &Interpreter,
    built: &mut Built,
) -> Result<(), Failure> {
    let to = dir.join(SITE);
    let cannot = |why| cannot_write(&to, &why);
    tools::begin(&to)?;
    let mut roots = Vec::new();
    if let Some(own) = needs.own.clone() {
        let mut made = None;
        if let Some(extras) = needs.own_extras.clone()
            && own.needs_backend
        {
            match run_backend(&Installer { dir, needs, interpreter }).await {
                Ok(folder) => made = Some((folder, extras)),
                Err(_) if own.can_do_without => note(
                    "warning: the project cannot be built, so only the metadata in its pyproject.toml is installed",
                ),
                Err(failure) => return Err(failure),
            }
        }
        roots = own.roots;
        match made {
            None => own.metadata.write(&to).map_err(cannot)?,
            Some((folder, extras)) => {
                let installed = site::distributions(&folder).map(|found| Metadata::of_installed(&found));
                let mut more: Vec<_> =
                    installed.flat_map(|metadata| metadata.requirements(&extras)).collect();
                more.retain(|line| !needs.requirements.contains(line));
                needs.requirements.extend(more);
                take_built(dir, &folder, &roots)?;
            }
        }
    }
    let roots = roots.iter().map(String::as_str).chain(["src", "."]).filter(|root| dir.join(root).is_dir());
    fs::write(to.join("project.pth"), roots.map(|root| format!("../../{root}\n")).collect::<String>())
        .map_err(cannot)?;
    site::complete(&to).map_err(cannot)?;
    site::distributions(&to).try_for_each(|found| credentials::remove_from(&found.info.join("METADATA")))?;
    super::add_scripts(built, SITE, &to);
    built.folders.insert(SITE, to);
    Ok(())
}

/// Builds and installs the project alone. Returns the directory that has it.
async fn run_backend(installer: &Installer<'_>) -> Result<PathBuf, Failure> {
    let dir = installer.dir;
    let to = dir.join(walk::BUILD_DIR).join("python-project");
    let made = to.join("site");
    let wanted = inputs::hash(&installer.interpreter.describe().await, &[dir.to_owned()].into())?;
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        note("building the project itself");
        // setuptools leaves these in the project, where they would be packed.
        let litter = || {
            let all = walk::entries(dir).chain(walk::entries(&dir.join("src")));
            all.filter(|path| {
                path.ends_with("build") || path.extension().is_some_and(|end| end == "egg-info")
            })
            .collect::<BTreeSet<_>>()
        };
        let before = litter();
        // A backend may also write a module there, such as `_version.py`.
        let result = ignored::made::observe(dir, installer.install(&[".".to_owned()], None, &made)).await;
        litter()
            .difference(&before)
            .try_for_each(|path| fs::remove_dir_all(path).map_err(|why| cannot_write(path, &why)))?;
        result.and_then(|()| tools::finish(&to, &wanted))?;
    }
    Ok(made)
}

/// Takes what the backend has made, except for the modules that the project's directory has completely. There they find the
/// templates and other files that a wheel may lack.
fn take_built(dir: &Path, made: &Path, roots: &[String]) -> Result<(), Failure> {
    let files = walk::files(made, |_, _| true)?;
    let is_source = |path: &Path| {
        roots.iter().map(String::as_str).chain(["src", "."]).any(|root| dir.join(root).join(path).exists())
    };
    let generated: BTreeSet<_> = files
        .iter()
        .filter(|path| path.starts_with("bin") || !is_source(path))
        .map(|path| path.iter().next())
        .collect();
    files.iter().filter(|path| generated.contains(&path.iter().next())).try_for_each(|path| {
        let copy = dir.join(SITE).join(path);
        super::platform::copy(&made.join(path), &copy).map_err(|why| cannot_write(&copy, &why))
    })
}
