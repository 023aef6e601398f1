//! Reads Pipenv's `Pipfile` and `Pipfile.lock`, without their development packages.

use std::path::Path;

use serde_json::Value;

use super::super::document::{self, entries, list, text, texts};
use super::super::range::Range;
use super::line::{self, distribution};
use super::{Dependencies, sources};
use crate::failure::Failure;

pub(super) const FILES: [&str; 2] = ["Pipfile", "Pipfile.lock"];
/// Markers that an entry may have as keys, as in `sys_platform = "== 'linux'"`.
const MARKERS: [&str; 8] = [
    "implementation_name",
    "os_name",
    "platform_machine",
    "platform_python_implementation",
    "platform_system",
    "python_full_version",
    "python_version",
    "sys_platform",
];

pub(super) fn read(dir: &Path) -> Result<Dependencies, Failure> {
    let [name, lock_name] = FILES;
    let file = document::toml(&dir.join(name))?;
    let lock = document::json(&dir.join(lock_name))?;
    let mut needs = Dependencies::of(name);
    needs.indexes.add_of_pipenv(dir, list(&file, "source").chain(list(&lock, "_meta.sources")));
    let pin_of =
        |name: &str| entries(&lock, "default").find(|(key, _)| distribution(key) == name).map(|(_, pin)| pin);
    let listed =
        if dir.join(name).is_file() { entries(&file, "packages") } else { entries(&lock, "default") };
    for (name, entry) in listed {
        // The lock file knows the commit of a branch.
        let pinned = if entry.get("git").is_some() { pin_of(&distribution(name)) } else { None };
        let entry = pinned.unwrap_or(entry);
        let line = requirement(dir, name, entry, true, &mut needs)?;
        needs.requirements.extend(line);
    }
    if lock.is_null() {
        return Ok(needs);
    }
    let version = |pin| text(pin, "version").unwrap_or_default().trim_start_matches('=');
    let outdated =
        needs.outdated(lock_name, |name| pin_of(name).into_iter().map(version).collect::<Vec<_>>());
    let mut locked = Vec::new();
    for (name, entry) in entries(&lock, "default").filter(|(name, _)| !outdated.contains(&distribution(name)))
    {
        let Some(pin) = requirement(dir, name, entry, false, &mut needs)? else { continue };
        locked.push(line::with_hashes(pin.clone(), texts(entry, "hashes")));
        needs.constraints.push(pin);
    }
    if outdated.is_empty() {
        needs.file = lock_name;
        needs.locked = Some(locked);
        needs.locked_for = text(&lock, "_meta.requires.python_version").and_then(Range::of_python);
    }
    Ok(needs)
}

/// `None` for the project itself.
fn requirement(
    dir: &Path,
    name: &str,
    entry: &Value,
    with_extras: bool,
    needs: &mut Dependencies,
) -> Result<Option<String>, Failure> {
    let extras: Vec<_> = texts(entry, "extras").map(distribution).chain(line::extras(name)).collect();
    if sources::path(dir, entry).is_some_and(|path| sources::is_same(&path, dir)) {
        needs.own_extras = Some(extras);
        return Ok(None);
    }
    let name = distribution(name);
    text(entry, "index").map(|index| needs.indexes.bind_by_name(&name, None, index)).transpose()?;
    let extras =
        if with_extras && !extras.is_empty() { format!("[{}]", extras.join(",")) } else { String::new() };
    let version =
        entry.as_str().or(text(entry, "version")).filter(|version| *version != "*").unwrap_or_default();
    let line = match sources::url(dir, entry, needs)? {
        Some(url) => format!("{name}{extras} @ {url}"),
        None if version.starts_with(char::is_numeric) => format!("{name}{extras}=={version}"),
        None => format!("{name}{extras}{version}"),
    };
    let keys = MARKERS.iter().filter_map(|key| Some(format!("{key} {}", text(entry, key)?)));
    Ok(Some(keys.fold(line::only_if(&line, text(entry, "markers")), |line, marker| {
        line::only_if(&line, Some(&marker))
    })))
}
