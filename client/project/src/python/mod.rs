//! Gives a Python project its virtual environment.
//!
//! [`dependencies`] says what it needs, from [`requirements`], [`pyproject`] with its [`lock`] file, or [`pipfile`], and from
//! which [`indexes`] and other [`sources`]. The [`installer`] fetches that for the [`interpreter`], with what is [`implied`], into
//! a [`site`] directory that versions share. The project's [`own`] metadata goes with its code, and [`bytecode`] compiles.
//! [`ceilings`] and [`dated`] keep out the releases that old code cannot use.

mod bytecode;
mod ceilings;
mod dated;
mod dependencies;
mod implied;
mod indexes;
mod installer;
mod interpreter;
mod line;
mod lock;
mod own;
mod pipfile;
mod pyproject;
mod requirements;
mod site;
mod sources;

use std::fs;
use std::path::Path;

use muster_files::environment::{Python, is_name};

pub(super) use bytecode::add_bytecode;
pub(super) use dependencies::Dependencies;
pub(super) use interpreter::Interpreter;
pub(super) use pyproject::{poetry, workspace};

use super::commands::Words;
use super::interpreters::{self, Chosen, Language};
use super::platform::{self, Target};
use super::tools::{self, Built, cannot_write};
use super::{inputs, walk};
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::terminal::note;
use dated::Breakage;
use installer::Installer;

/// A project that declares an earlier Python may have forgotten that file, while its dependencies have moved on.
const MAINTAINED_MIN: [u64; 2] = [3, 10];

/// Returns the interpreter for the project's bytecode. `built` must still be empty.
pub(super) async fn install(
    dir: &Path,
    file: &FunctionFile,
    words: &Words,
    target: &Target,
    built: &mut Built,
) -> Result<Interpreter, Failure> {
    let lacks_server = implied::servers(words).next().is_some()
        && walk::entries(dir).any(|path| path.extension().is_some_and(|end| end == "py"));
    let needs = Dependencies::read(dir)?.or_else(|| lacks_server.then(|| Dependencies::of("function.toml")));
    let setting = file.interpreters.python.as_deref();
    if needs.is_none() && setting.is_none() && words.pythons().next().is_none() {
        return Ok(Interpreter::new(Chosen::of_nodes("python3", target), target));
    }
    let program = file.spec.command.iter().flatten().next().and_then(|program| program.rsplit('/').next());
    let mut chosen = match program.filter(|name| name.starts_with("python3.") && setting.is_none()) {
        Some(name) => Chosen::of_nodes(name, target),
        None => interpreters::choose(Language::Python, dir, setting, target).await?,
    };
    let of_nodes = Chosen::of_nodes("python3", target);
    let is_free = setting.is_none() && !words.pythons().any(|word| word.contains("python3."));
    // Each round has a later Python.
    loop {
        let may_be_stale = chosen.version < of_nodes.version && chosen.version[..] < MAINTAINED_MIN[..];
        chosen = match install_for(chosen, needs.clone(), (dir, file, words), target, built).await {
            Err(Failure::Failed(_) | Failure::PythonTooOld(..)) if is_free && may_be_stale => {
                let version = super::range::dotted(&of_nodes.version, 3);
                note(&format!(
                    "warning: the dependencies cannot be installed for so old a Python: using the nodes' Python {version} instead"
                ));
                of_nodes.clone()
            }
            Err(failure @ Failure::PythonTooOld(minor, _)) if is_free => {
                interpreters::later_python(dir, minor, target).await.ok_or(failure)?
            }
            result => return result,
        };
        *built = Built::default();
    }
}

async fn install_for(
    chosen: Chosen,
    needs: Option<Dependencies>,
    (dir, file, words): (&Path, &FunctionFile, &Words),
    target: &Target,
    built: &mut Built,
) -> Result<Interpreter, Failure> {
    let interpreter = Interpreter::new(chosen.clone(), target);
    let mut program = chosen.program;
    if let Some(packed) = &chosen.packed {
        let compile =
            async |parent: &Path| bytecode::compile_folder(parent, packed.packed_as(), &interpreter).await;
        packed.pack(dir, target, built, compile).await?;
        program = format!("{}/bin/python3", packed.packed_as());
    }
    built.environment.python = Some(Python { version: interpreter.series().await, program });
    built.environment.is_isolated = true;

    let mut for_build = None;
    if let Some(mut needs) = needs.or_else(|| chosen.packed.map(|_| Dependencies::of("function.toml"))) {
        let build = built.lock(dir).await?;
        if own::has_script(dir, &file.spec) {
            needs.own_extras.get_or_insert_default();
        }
        own::install(dir, &mut needs, &interpreter, built).await?;
        needs.ceilings = ceilings::of(dir, &needs);
        let name = if dir.join("packages").exists() { "python_packages" } else { "packages" };
        let mut packages = build.join("python").join(name);
        fill(&packages, &Installer { dir, needs: &needs, interpreter: &interpreter }, words).await?;
        built.add_dependencies(name, packages.clone());
        built.environment.site_packages = Some(name.to_owned());
        add_scripts(built, name, &packages);
        // An interpreter that is started by its path knows no virtual environment.
        if words.pythons().any(|word| word.starts_with('/')) {
            built.environment.add_path("PYTHONPATH", name);
        }
        if file.build.is_some() && !interpreter.runs_here().await {
            note("the `build` command needs the dependencies for this machine too");
            packages = build.join("python-build").join(name);
            let here = interpreter.of_this_machine().await;
            if fill(&packages, &Installer { dir, needs: &needs, interpreter: &here }, words).await.is_err() {
                note("warning: they cannot be installed here, so it gets those for the nodes");
                packages.clone_from(&built.folders[name]);
            }
        }
        for_build = Some(packages);
    }
    if file.build.is_some() {
        prepare_build(dir, &interpreter, for_build.as_deref(), built).await?;
    }
    Ok(interpreter)
}

/// Installs the dependencies, unless they are there.
async fn fill(packages: &Path, installer: &Installer<'_>, words: &Words) -> Result<(), Failure> {
    let Installer { needs, interpreter, .. } = installer;
    let (to, name) = packages.parent().zip(packages.file_name()).expect("it is in the build directory");
    let servers: Vec<_> = implied::servers(words).filter(|server| !needs.has(server)).collect();
    let settings = (
        name,
        &needs.requirements,
        &needs.constraints,
        &needs.ceilings,
        &needs.locked,
        &needs.indexes,
        &servers,
        site::HOOK,
    );
    let wanted = inputs::hash(&format!("{settings:?} {}", interpreter.describe().await), &needs.local)?;
    if tools::is_current(to, &wanted) {
        return Ok(());
    }
    let mut is_complete = install_into(packages, installer, &servers).await?;
    if let Some(broken) = Breakage::find(installer, packages).await {
        let names = broken.failing.iter().cloned().collect::<Vec<_>>().join(", ");
        note(&format!(
            "{names} cannot be imported with the latest dependencies: trying those of {}",
            broken.day
        ));
        let needs = &broken.avoided_in(needs);
        let other = to.with_file_name("python-dated").join(name);
        match install_into(&other, &Installer { needs, ..*installer }, &servers).await {
            Ok(complete) if broken.is_less_in(installer, &other).await => {
                let replaced = fs::remove_dir_all(packages).and_then(|()| fs::rename(&other, packages));
                replaced.map_err(|why| cannot_write(packages, &why))?;
                is_complete = complete;
                note(&format!("warning: using those, which may lack security fixes: update {names}"));
            }
            _ => note("that does not help: using the latest"),
        }
        let _may_not_exist = fs::remove_dir_all(&other);
    }
    // Otherwise the next run tries again.
    if is_complete { tools::finish(to, &wanted) } else { Ok(()) }
}

/// Returns whether nothing is missing.
async fn install_into(packages: &Path, installer: &Installer<'_>, servers: &[&str]) -> Result<bool, Failure> {
    let (to, name) = packages.parent().zip(packages.file_name()).expect("it is in the build directory");
    let cannot = |why| cannot_write(packages, &why);
    tools::begin(to)?;
    fs::create_dir(packages).map_err(cannot)?;
    installer.install_declared(packages).await?;
    let is_complete = implied::install(installer, servers, packages).await?;
    site::complete(packages).and_then(|()| site::add_hook(packages)).map_err(cannot)?;
    bytecode::compile_folder(to, &name.to_string_lossy(), installer.interpreter).await;
    Ok(is_complete)
}

/// `folder` is a site directory that is called `name` in the package.
fn add_scripts(built: &mut Built, name: &'static str, folder: &Path) {
    let files = walk::entries(&folder.join("bin")).filter(|path| path.is_file());
    let scripts = files
        .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
        .filter(|script| is_name(script));
    built.environment.scripts.extend(scripts.map(|script| format!("{name}/bin/{script}")));
    built.programs.push((name, "bin"));
}

/// Gives the `build` command the same virtual environment, with this machine's interpreter.
async fn prepare_build(
    dir: &Path,
    interpreter: &Interpreter,
    packages: Option<&Path>,
    built: &mut Built,
) -> Result<(), Failure> {
    let Some(local) = interpreter.local().await else { return Ok(()) };
    let root = built.lock(dir).await?.join("venv");
    let layout = &mut built.for_build;
    if cfg!(unix) {
        tools::begin(&root)?;
        layout.add_virtual_env(&root, &local.real, &local.series(), dir, packages);
        layout.create().map_err(|why| cannot_write(&root, &why))?;
    } else {
        layout
            .paths
            .insert("PYTHONPATH".to_owned(), packages.into_iter().map(Path::to_owned).collect::<Vec<_>>());
    }
    let sites = [root, dir.join(own::SITE)].into_iter().chain(packages.map(Path::to_owned));
    layout.paths.entry("PATH".to_owned()).or_default().extend(sites.map(|site| site.join("bin")));
    Ok(())
}
