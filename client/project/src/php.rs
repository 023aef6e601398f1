//! Installs the dependencies of a `composer.json`.

use std::fs;
use std::path::{Component, Path, PathBuf};

use muster_api::FunctionSpec;
use serde_json::Value;
use tokio::process::Command;

use super::tools::{self, Built, cannot_write, check};
use super::walk::{IGNORE_FILE, Rules};
use super::{Files, commands, detect, document, inputs, platform, secret_variables, walk};
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept};
use crate::terminal::note;

const MANIFEST: &str = "composer.json";
const VENDOR: &str = "vendor";

pub(super) async fn install(dir: &Path, spec: &FunctionSpec, built: &mut Built) -> Result<(), Failure> {
    let runs_php = spec.command.iter().flatten().any(|word| word.contains("php"));
    if runs_php {
        built.environment.host_programs.insert("php".to_owned());
    }
    if (runs_php || commands::is_shell_script(spec)) && dir.join("vendor/autoload.php").is_file() {
        return keep_installed(dir, VENDOR, built);
    }
    if !runs_php {
        return Ok(());
    }
    let is_ignored = Rules::new(dir, IGNORE_FILE).matched(&dir.join(MANIFEST), false).is_ignore();
    if !dir.join(MANIFEST).is_file() || is_ignored {
        return Ok(());
    }
    let text = tools::read(&dir.join(MANIFEST))?;
    let manifest: Value = serde_json::from_str(if text.trim().is_empty() { "{}" } else { &text })
        .map_err(|why| Failure::Usage(format!("in {}: {why}", dir.join(MANIFEST).display())))?;
    let vendor = manifest["config"]["vendor-dir"]
        .as_str()
        .unwrap_or(VENDOR)
        .trim_start_matches("./")
        .trim_end_matches('/');
    if dir.join(vendor).join("autoload.php").is_file() {
        return keep_installed(dir, vendor, built);
    }
    // Only what is in the project can be packed.
    let is_inside = Path::new(vendor).components().all(|part| matches!(part, Component::Normal(_)));
    let vendor = if is_inside && !vendor.is_empty() { vendor } else { VENDOR };
    if let Some(version) = manifest["require"]["php"].as_str() {
        note(&format!(
            "not used: {MANIFEST}: the version `{version}`: the function runs with the nodes' PHP"
        ));
    }
    // Buildpacks ask for the file even if it lists nothing.
    let has_libraries =
        manifest["require"].as_object().is_some_and(|all| all.keys().any(|name| name.contains('/')));
    if !has_libraries && manifest.get("autoload").is_none() {
        return Ok(());
    }
    if manifest["scripts"].as_object().is_some_and(|all| all.keys().any(|name| name.starts_with("post-"))) {
        note(&format!("not used: {MANIFEST}: `scripts`; put what the app needs into `command` or `release`"));
    }

    let to = built.lock(dir).await?.join("php");
    let copy = to.join("project");
    let sources = walk::sources(dir, &[VENDOR, "node_modules"])?;
    // Class maps and local packages are made from the project's own files.
    let reads_sources = text.contains("\"classmap") || text.contains("\"path\"");
    let listed =
        sources.iter().filter(|path| reads_sources || path.to_string_lossy().starts_with("composer."));
    let wanted = inputs::hash(vendor, &listed.map(|path| dir.join(path)).collect())?;
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        note("installing the dependencies in composer.json");
        let copied = sources.iter().try_for_each(|path| platform::copy(&dir.join(path), &copy.join(path)));
        copied.map_err(|why| cannot_write(&copy, &why))?;
        let mut composer = Command::new(if cfg!(windows) { "composer.bat" } else { "composer" });
        composer.args(["install", "--no-dev", "--no-scripts", "--no-interaction", "--no-progress"]);
        // Links would lead out of the package.
        composer.current_dir(&copy).env("COMPOSER_MIRROR_PATH_REPOS", "1").env("COMPOSER_VENDOR_DIR", vendor);
        check(composer, MANIFEST).await?;
        tools::finish(&to, &wanted)?;
    }
    let installed = copy.join(vendor);
    for file in unwanted_copies(dir, &installed)? {
        fs::remove_file(installed.join(file)).map_err(|why| cannot_write(&installed, &why))?;
    }
    if vendor == VENDOR {
        built.add_dependencies(VENDOR, installed);
    } else {
        let files = walk::files(&installed, |_, _| true)?;
        built.files.extend(files.iter().map(|path| (Path::new(vendor).join(path), installed.join(path))));
    }
    built.environment.add_path("PATH", &format!("{vendor}/bin"));
    Ok(())
}

/// Packs the libraries that the developer has installed.
fn keep_installed(dir: &Path, vendor: &str, built: &mut Built) -> Result<(), Failure> {
    built.kept.dependencies.insert(vendor.into());
    let unwanted = unwanted_copies(dir, &dir.join(vendor))?;
    built.left_out.extend(unwanted.iter().map(|file| Path::new(vendor).join(file)));
    Ok(())
}

/// Composer copies a library on this machine with its `.env` and what Git ignores. The paths are relative to `installed`.
fn unwanted_copies(dir: &Path, installed: &Path) -> Result<Vec<PathBuf>, Failure> {
    let record = document::json(&installed.join("composer/installed.json"))?;
    let mut unwanted = Vec::new();
    for package in document::list(&record, "packages").filter(|package| package["dist"]["type"] == "path") {
        let (Some(name), Some(url)) = (package["name"].as_str(), package["dist"]["url"].as_str()) else {
            continue;
        };
        let Ok(library) = dunce::canonicalize(dir.join(url)) else { continue };
        if installed.join(name).is_symlink() {
            continue;
        }
        let mut files = walk::files(&library, |path, _| !path.ends_with(".git"))?;
        let ignored = Ignored::take_from(&library, &mut files, &Kept { has_build: true, ..Kept::default() });
        files.retain(|file| secret_variables::is_dotenv(file));
        let copies = ignored.files.iter().chain(&files).map(|file| Path::new(name).join(file));
        unwanted.extend(copies.filter(|copy| installed.join(copy).is_file()));
    }
    Ok(unwanted)
}

/// PHP's loaders for `.env` fail without the file, even if the environment has every variable.
pub(super) fn add_empty_dotenv(files: &mut Files, spec: &FunctionSpec) -> Result<(), Failure> {
    let path = Path::new(".env");
    let is_expected = [".env", ".env.example"].iter().any(|name| files.dir.join(name).is_file());
    let is_packed = files.own.iter().any(|own| own.starts_with(path)) || files.built.files.contains_key(path);
    if detect::helpers::is_php(spec) && is_expected && !is_packed {
        files.built.add_file(path, b"")?;
    }
    Ok(())
}
