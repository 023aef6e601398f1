//! Installs the dependencies of a member of a workspace, by the workspace's lock file.
//!
//! Which version a module gets depends on its place in the workspace's tree. So that tree is kept below the member's
//! `node_modules`, which links to what the member sees in it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::super::document::{self, entries, text, texts};
use super::super::inputs::{self, NpmInputs};
use super::super::tools::{self, Built, cannot_write, check};
use super::super::workspace::Workspace;
use super::super::{credentials, platform, secret_variables, walk};
use super::{Installer, LIFECYCLE, MODULES, Manager, PACKAGE, Step, is_manifest, local, read_package};
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept};
use crate::terminal::note;

const TREE: &str = ".workspace";

pub(crate) fn workspace(dir: &Path) -> Result<Workspace, Failure> {
    Workspace::of(dir, PACKAGE, |root| {
        let package = document::json(&root.join(PACKAGE)).unwrap_or_default();
        let pnpm = tools::read(&root.join("pnpm-workspace.yaml")).ok();
        let pnpm = pnpm.and_then(|text| serde_norway::from_str(&text).ok()).unwrap_or_default();
        let patterns = texts(&package, "workspaces").chain(texts(&package, "workspaces.packages"));
        patterns.chain(texts(&pnpm, "packages")).map(str::to_owned).collect()
    })
}

pub(super) async fn install(
    dir: &Path,
    workspace: &Workspace,
    installer: &Installer<'_>,
    npm: &NpmInputs,
    built: &mut Built,
) -> Result<(), Failure> {
    let root = &workspace.root;
    let package = read_package(dir)?;
    let member = dir.strip_prefix(root).expect("a member is in its workspace");
    let mut needed = local_dependencies(dir, workspace)?;
    let has_scripts = |package: &Value| LIFECYCLE.iter().any(|name| package["scripts"].get(name).is_some());
    needed.extend(has_scripts(&package).then(|| dir.to_owned()));
    let runs_scripts = needed.iter().any(|dir| read_package(dir).is_ok_and(|package| has_scripts(&package)));
    let mut sources = walk::sources(root, &[MODULES])?;
    let is_needed = |path: &Path| {
        needed.iter().any(|dir| root.join(path).starts_with(dir)) && !secret_variables::is_dotenv(path)
    };
    sources.retain(|path| {
        let is_shared = is_manifest(path)
            || path.starts_with(".yarn/releases")
            || path.to_string_lossy().starts_with("tsconfig");
        !path.iter().any(|part| part == MODULES) && (is_shared || is_needed(path))
    });
    leave_out_ignored(root, dir, &needed, &mut sources)?;
    let all = sources.iter().map(|path| root.join(path)).chain(npm.inputs.iter().cloned()).collect();
    let wanted = inputs::hash(&installer.describe(), &all)?;
    let to = built.lock(dir).await?.join("node");
    let modules = to.join(MODULES);
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        note(&format!("installing the dependencies in package.json, as a member of {}", root.display()));
        let tree = to.join("workspace");
        let cannot = |why| cannot_write(&to, &why);
        sources
            .iter()
            .try_for_each(|path| platform::copy(&root.join(path), &tree.join(path)))
            .map_err(cannot)?;
        npm.write(&tree).map_err(cannot)?;
        // The root's scripts are for the whole repository, of which this is only a part.
        if let Some(mut top) = document::json(&tree.join(PACKAGE))?.as_object().cloned() {
            top.remove("scripts");
            fs::write(tree.join(PACKAGE), Value::from(top).to_string()).map_err(cannot)?;
        }
        super::foreign::configure(installer.manager, installer.target, &tree)?;
        for step in Step::all(runs_scripts) {
            let mut command = installer.for_package(*step, &tree, npm);
            if matches!(installer.manager, Manager::Npm { .. }) {
                command.args(["--include-workspace-root", "--workspace"]).arg(member);
            }
            check(command, PACKAGE).await?;
        }
        sources.iter().try_for_each(|path| credentials::remove_in(&tree, path))?;
        npm.names().try_for_each(|name| credentials::remove_in(&tree, Path::new(name)))?;
        local::clean_copies(root, &tree)?;
        super::remove_logins(&tree.join(MODULES))?;
        fs::create_dir(&modules).and_then(|()| fs::rename(&tree, modules.join(TREE))).map_err(cannot)?;
        for level in member.ancestors() {
            link_modules(&modules, &Path::new(TREE).join(level).join(MODULES)).map_err(cannot)?;
        }
        tools::finish(&to, &wanted)?;
    }
    if has_scripts(&package) {
        let copy = modules.join(TREE).join(member);
        let generated =
            walk::files(&copy, |path, _| !path.ends_with(MODULES) && !sources.contains(&member.join(path)))?;
        built.files.extend(generated.into_iter().map(|path| (path.clone(), copy.join(path))));
    }
    built.add_dependencies(MODULES, modules);
    Ok(())
}

/// The `needed` members become part of the package. They keep what they export, which is usually built.
fn leave_out_ignored(
    root: &Path,
    dir: &Path,
    needed: &[PathBuf],
    sources: &mut Vec<PathBuf>,
) -> Result<(), Failure> {
    let mut kept = Kept { has_build: true, ..Kept::default() };
    kept.programs.extend(sources.iter().filter(|path| needed.contains(&root.join(path))).cloned());
    for member in needed.iter().filter(|needed| needed.join(PACKAGE).is_file()) {
        let at = member.strip_prefix(root).expect("a member is in its workspace");
        local::keep_exports(member, at, &mut kept)?;
    }
    let is_of_member = |path: &PathBuf| needed.iter().any(|member| root.join(path).starts_with(member));
    kept.programs.extend(sources.iter().filter(|path| is_manifest(path) || !is_of_member(path)).cloned());
    let ignored = Ignored::take_from(root, sources, &kept);
    // The member's own files are named with the rest of its package.
    if ignored.files.iter().any(|path| !root.join(path).starts_with(dir))
        && let Some(message) = ignored.message()
    {
        note(&format!("in {}: {message}", root.display()));
    }
    Ok(())
}

/// The other members and the workspace's libraries and tarballs that a member needs, also indirectly.
fn local_dependencies(dir: &Path, workspace: &Workspace) -> Result<Vec<PathBuf>, Failure> {
    let mut others = BTreeMap::new();
    for member in workspace.members.iter().filter(|member| **member != workspace.root) {
        others.extend(text(&read_package(member)?, "name").map(|name| (name.to_owned(), member.clone())));
    }
    let mut needed = Vec::new();
    let mut unread = vec![dir.to_owned()];
    while let Some(next) = unread.pop() {
        let package = read_package(&next)?;
        let members = dependencies(&package).filter_map(|(name, _)| others.get(name).cloned());
        for path in members.chain(named_paths(&next, &workspace.root)?) {
            if path != dir && path != workspace.root && !needed.contains(&path) {
                unread.extend(path.join(PACKAGE).is_file().then(|| path.clone()));
                needed.push(path);
            }
        }
    }
    Ok(needed)
}

fn dependencies(package: &Value) -> impl Iterator<Item = (&String, &Value)> {
    ["dependencies", "optionalDependencies", "peerDependencies"]
        .into_iter()
        .flat_map(|list| entries(package, list))
}

/// The dependencies that a member names by their paths. Fails if one is outside the workspace, because only that is copied.
pub(super) fn named_paths(member: &Path, root: &Path) -> Result<Vec<PathBuf>, Failure> {
    let package = read_package(member)?;
    let mut paths = Vec::new();
    for (name, version) in dependencies(&package) {
        let version = version.as_str().unwrap_or_default();
        let linked = ["link:", "portal:"].iter().find_map(|protocol| version.strip_prefix(protocol));
        let Some(given) = linked.or(inputs::local_path(version)).map(Path::new) else { continue };
        let refusal = |why: String| {
            Failure::Usage(format!(
                "in {}: `{name}` is at {}, {why}",
                member.join(PACKAGE).display(),
                given.display()
            ))
        };
        let path = dunce::canonicalize(member.join(given))
            .map_err(|why| refusal(format!("which cannot be read: {why}")))?;
        if path.starts_with(root) {
            paths.push(path);
        } else if given.is_relative() || path.is_dir() {
            let root = root.display();
            let path = path.display();
            return Err(refusal(format!(
                "which leads to {path}, outside the workspace, so the package would lack it: move it into {root}"
            )));
        }
    }
    Ok(paths)
}

/// Adds links to `modules` for what it lacks of `from`, a path that is relative to it.
fn link_modules(modules: &Path, from: &Path) -> io::Result<()> {
    for entry in walk::entries(&modules.join(from)) {
        let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let link = modules.join(&name);
        if name.starts_with('@') || name == ".bin" {
            fs::create_dir_all(&link)?;
            link_modules(&link, &Path::new("..").join(from).join(name))?;
        } else if entry.exists() && !link.is_symlink() {
            platform::link(from.join(name).as_path(), &link)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_needed_member_keeps_what_it_exports_and_nothing_else_that_git_ignores() {
        let root = crate::tests::folder(&[
            (".gitignore", "lib\n*.pem\nyarn.lock"),
            ("ui/key.pem", ""),
            ("vendor/own/key.pem", ""),
            ("vendor/own/package.json", "{}"),
            ("ui/lib/button.js", ""),
            ("ui/lib/index.js", ""),
            ("ui/package.json", r#"{"exports": {".": "./lib/index.js"}}"#),
            ("yarn.lock", ""),
        ]);
        let root = root.path();
        let mut sources = walk::sources(root, &[".gitignore"]).unwrap();
        leave_out_ignored(
            root,
            &root.join("app"),
            &["ui", "vendor/own"].map(|needed| root.join(needed)),
            &mut sources,
        )
        .unwrap();
        assert_eq!(
            sources,
            [
                "ui/lib/button.js",
                "ui/lib/index.js",
                "ui/package.json",
                "vendor/own/package.json",
                "yarn.lock"
            ]
            .map(PathBuf::from)
        );
    }
}
