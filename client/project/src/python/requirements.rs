//! Reads `requirements.txt` and the files that it includes.

use std::path::Path;

use super::super::tools;
use super::sources::{file_url, is_same};
use super::{Dependencies, line};
use crate::failure::Failure;

pub(super) const FILE: &str = "requirements.txt";
const DEPTH_MAX: usize = 16;
/// What `pip freeze` lists on Windows or Ubuntu, although no index has it for Linux.
const NOT_FOR_LINUX: [&str; 6] =
    ["pkg-resources", "pypiwin32", "pywin32", "pywinpty", "twisted-iocpsupport", "windows-curses"];

pub(super) fn read(dir: &Path, file: &'static str) -> Result<Dependencies, Failure> {
    let mut needs = Dependencies::of(file);
    flatten(dir, &dir.join(file), 0, &mut needs)?;
    Ok(needs)
}

/// Adds the lines of a file in a form that is valid in another folder.
fn flatten(dir: &Path, file: &Path, depth: usize, needs: &mut Dependencies) -> Result<(), Failure> {
    if depth > DEPTH_MAX {
        return Err(Failure::Usage(format!("{} includes itself", file.display())));
    }
    let text = tools::read_lines(file)?.replace(['\t', '\u{a0}'], " ").replace('\u{feff}', "");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let text: String =
        lines.flat_map(|line| [line.split(" #").next().unwrap_or_default().trim_end(), "\n"]).collect();
    let beside = |name: &str| {
        let name = name.trim_matches(['"', '\'']);
        [file.with_file_name(name), dir.join(name)].into_iter().find(|path| path.exists())
    };
    for line in text.replace("\\\n", "").lines().map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(included) = option(line, "-r", "--requirement").and_then(beside) {
            flatten(dir, &included, depth + 1, needs)?;
        } else if let Some(constraints) = option(line, "-c", "--constraint").and_then(beside) {
            let mut pins = Dependencies::default();
            flatten(dir, &constraints, depth + 1, &mut pins)?;
            for pin in pins.requirements.into_iter().chain(pins.constraints) {
                if pin.starts_with('-') { needs.requirements.push(pin) } else { needs.constraints.push(pin) }
            }
            needs.local.extend(pins.local);
        } else if let Some(links) = option(line, "-f", "--find-links").and_then(beside) {
            needs.requirements.push(format!("-f {}", file_url(&links)?));
            needs.local.insert(links);
        } else if NOT_FOR_LINUX.contains(&line::distribution(line).as_str()) && line::marker(line).is_none() {
            needs.warnings.push(format!(
                "{} is left out, because it does not exist for Linux",
                line::distribution(line)
            ));
        } else if matches!(line, "sklearn" | "sklearn==0.0") {
            needs
                .warnings
                .push("scikit-learn is installed for sklearn, which is its retired alias".to_owned());
            add(dir, "scikit-learn", needs);
        } else {
            add(dir, line, needs);
        }
    }
    Ok(())
}

/// An editable package becomes a plain one, because its link would lead to this machine.
fn add(dir: &Path, line: &str, needs: &mut Dependencies) {
    let editable = option(line, "-e", "--editable").map(|package| package.trim_matches('"'));
    let line = editable.unwrap_or(line);
    let place = line::without_hashes(line.split_once(" @ ").map_or(line, |(_, url)| url));
    let place = place.split(['[', ';', '#']).next().unwrap_or_default().trim();
    let path = dir.join(place.trim_start_matches("file://").trim_start_matches("file:"));
    // A bare name is looked up in the index, even if a folder has that name.
    let is_local = path.exists() && (editable.is_some() || place.contains(['/', '.']));
    if is_local && is_same(&path, dir) {
        return needs.own_extras.get_or_insert_default().extend(line::extras(line));
    }
    let is_bare = is_local && editable.is_some() && !line.starts_with(['.', '/']) && !line.contains(':');
    needs.requirements.push(format!("{}{line}", if is_bare { "./" } else { "" }));
    needs.local.extend(is_local.then_some(path));
}

fn option<'a>(line: &'a str, short: &str, long: &str) -> Option<&'a str> {
    Some(line.strip_prefix(long).or_else(|| line.strip_prefix(short))?.trim_start_matches([' ', '=']))
}
