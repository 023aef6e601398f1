//! A name that Muster took from a directory, such as `backend`, may be that of another project's function.
//!
//! So the generated file has a random annotation, and replaces only a function with the same one. This holds on every cluster,
//! whichever command wrote the file, and however often a deployment was refused or interrupted.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::{fs, io};

use muster_api::FunctionSpec;

/// Its value is `NAME:ID`. With the name in it, it loses its effect once the user edits `name`.
pub const ANNOTATION: &str = "muster/chosen-name";

/// The line for a generated `function.toml`. Its id stays in the directory `kept`, because people delete the file to get a new one.
pub fn mark(kept: &Path, name: &str) -> io::Result<String> {
    // With the path, so that a copy of the project is another project.
    let file = kept.join("id");
    let place = format!(" {}", kept.display());
    let earlier = fs::read_to_string(&file).ok().and_then(|text| text.strip_suffix(&place)?.parse().ok());
    let id: u64 = earlier.unwrap_or_else(|| RandomState::new().hash_one(name));
    fs::write(file, format!("{id}{place}"))?;
    Ok(format!(
        "annotations.\"{ANNOTATION}\" = \"{name}:{id:016x}\" # tells this project from others of its name\n"
    ))
}

/// The mark of a spec, if Muster chose the name.
pub fn mark_of<'a>(name: &str, spec: &'a FunctionSpec) -> Option<&'a str> {
    spec.annotations.get(ANNOTATION)?.strip_prefix(name)?.strip_prefix(':')
}

/// For another function of the same project.
pub fn rename(spec: &mut FunctionSpec, from: &str, to: &str) {
    if let Some(mark) = mark_of(from, spec).map(|mark| format!("{to}:{mark}")) {
        spec.annotations.insert(ANNOTATION.to_owned(), mark);
    }
}

/// Whether Muster chose the name, and the function that has it is from another project.
pub fn is_taken(name: &str, own: &FunctionSpec, deployed: &FunctionSpec) -> bool {
    mark_of(name, own).is_some_and(|mark| mark_of(name, deployed) != Some(mark))
}
