//! Follows `uv.lock`, `poetry.lock` or `pdm.lock`.
//!
//! Where a lock file tells what production needs, exactly that is installed and its hashes are checked. Otherwise, and if it is
//! out of date, its versions constrain the installer's choice. Markers are left to the installer.

mod graph;
mod pdm;

use std::path::Path;

use serde_json::Value;

use super::super::document::{self, at, entries, list, one_or_many, text, texts};
use super::super::range::{Range, numbers};
use super::line::{self, distribution};
use super::pyproject::poetry;
use super::{Dependencies, sources};
use crate::failure::Failure;

pub(super) const PDM: &str = "pdm.lock";

/// `root` is the directory of the project's workspace.
pub(super) fn follow(
    dir: &Path,
    root: &Path,
    project: &Value,
    needs: &mut Dependencies,
) -> Result<(), Failure> {
    let mut files = [(root, "uv.lock"), (dir, "poetry.lock"), (dir, PDM)].into_iter();
    let Some((base, file)) = files.find(|(base, file)| base.join(file).is_file()) else { return Ok(()) };
    let mut lock = document::toml(&base.join(file))?;
    if file == PDM {
        pdm::convert(&mut lock);
    }
    let packages = list(&lock, "package").as_slice();
    let versions = |name: &str| {
        let named = packages.iter().filter(|package| name_of(package) == name);
        named.map(|package| text(package, "version").unwrap_or_default()).collect()
    };
    let outdated = needs.outdated(file, versions);
    let is_own = |package: &Value| {
        sources::path(base, &package["source"]).is_some_and(|path| sources::is_same(&path, dir))
    };
    let selected = match packages.iter().position(is_own) {
        Some(own) => graph::needed_by(own, packages),
        None => packages.iter().all(|package| package.get("groups").is_some()).then(|| main_group(packages)),
    };
    // A development dependency may have become an ordinary one since the file was written.
    let selected = selected.filter(|selected| {
        let has = |wanted: &str| selected.iter().any(|(package, _)| name_of(package) == distribution(wanted));
        outdated.is_empty()
            && needs.requirements.iter().all(|wanted| line::marker(wanted).is_some() || has(wanted))
    });
    let is_exact = selected.is_some();
    let mut locked = Vec::new();
    for (package, marker) in selected.unwrap_or_else(|| every_fork(packages, project)) {
        let name = name_of(package);
        let source = &package["source"];
        let marker = Some(marker.as_str()).filter(|marker| !marker.is_empty());
        // Without an exact selection, the local packages that are needed follow from the project's own file.
        let is_unneeded = !is_exact && sources::path(base, source).is_some();
        if is_own(package) || is_unneeded || source.get("virtual").is_some() || outdated.contains(&name) {
            continue;
        }
        let url = sources::url(base, source, needs)?;
        let pin = match (&url, text(package, "version")) {
            (Some(url), _) => line::only_if(&format!("{name} @ {url}"), marker),
            (None, Some(version)) => line::only_if(&format!("{name}=={version}"), marker),
            (None, None) => return Err(Failure::Usage(format!("in {file}: `{name}` has no version"))),
        };
        let index = text(source, "registry").or(text(source, "url"));
        // PDM does not lock the index.
        if url.is_none() && file != PDM && (is_exact || index.is_none_or(|index| index.contains("://"))) {
            needs.indexes.bind_by_url(base, &name, marker, index);
        }
        let files = ["sdist", "wheels", "files"].into_iter().flat_map(|key| list(package, key));
        locked.push(line::with_hashes(pin.clone(), files.filter_map(|file| text(file, "hash"))));
        needs.constraints.push(pin);
    }
    if is_exact {
        needs.file = file;
        needs.locked = Some(locked);
        needs.locked_for = text(&lock, "requires-python")
            .or(text(&lock, "metadata.python-versions"))
            .and_then(Range::of_python);
    }
    Ok(())
}

/// Since Poetry 2, each package has its groups and markers.
fn main_group(packages: &[Value]) -> Vec<(&Value, String)> {
    let main = packages.iter().filter(|package| {
        texts(package, "groups").any(|group| group == "main") && package["optional"] != true
    });
    main.map(|package| {
        (package, text(package, "markers").or(text(package, "markers.main")).unwrap_or_default().to_owned())
    })
    .collect()
}

/// All packages. Where a distribution has several versions, each comes with the marker under which it applies.
fn every_fork<'a>(packages: &'a [Value], project: &Value) -> Vec<(&'a Value, String)> {
    let with_marker = |package: &'a Value| {
        let name = name_of(package);
        let forks: Vec<_> = packages.iter().filter(|other| name_of(other) == name).map(version_of).collect();
        if forks.len() == 1 {
            return Some((package, String::new()));
        }
        let own =
            ["resolution-markers", "markers", "markers.main"].into_iter().flat_map(|key| texts(package, key));
        let mut markers: Vec<_> = own.map(|marker| format!("({marker})")).collect();
        if markers.is_empty() {
            // Poetry 1 has them only where the distribution is required.
            let wanted = packages
                .iter()
                .chain(at(project, "tool.poetry"))
                .flat_map(|other| entries(other, "dependencies"));
            let choices = wanted.filter(|(key, choices)| distribution(key) == name && choices.is_array());
            markers.extend(choices.take(1).flat_map(|(_, choices)| one_or_many(choices)).filter_map(
                |choice| {
                    let range = Range::of_python(text(choice, "version")?)?;
                    let is_chosen =
                        forks.iter().filter(|fork| range.allows(fork)).max() == Some(&version_of(package));
                    if is_chosen { poetry::marker(choice).map(|marker| format!("({marker})")) } else { None }
                },
            ));
        }
        (!markers.is_empty()).then(|| (package, markers.join(" or ")))
    };
    packages.iter().filter_map(with_marker).collect()
}

fn name_of(package: &Value) -> String {
    distribution(text(package, "name").unwrap_or_default())
}

fn version_of(package: &Value) -> Vec<u64> {
    numbers(text(package, "version").unwrap_or_default())
}
