//! Keeps a generated `function.toml` in step with its Compose file, until the user edits it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::conversion::convert;
use super::images::GENERATED;
use super::roles::Stack;
use super::service::Role;
use crate::compose::{self, Model};
use crate::detect::tree::{self, capture};
use crate::failure::Failure;
use crate::function_file::{self, FunctionFile};
use crate::terminal::note;
use crate::tools::{self, cannot_write};
use crate::{chosen_name, walk};

const HEADER: &str = "# `muster up` updates this file from the Compose file, until you edit it. Digest: ";
const GIVEN: &str = "# Written with:";

/// Writes the function file again if it is unedited and the Compose file has changed.
pub(crate) fn refresh(dir: &Path, file: &Path) -> Result<(), Failure> {
    let text = fs::read_to_string(file).unwrap_or_default().replace("\r\n", "\n");
    let Some((written, body)) = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n')) else {
        return Ok(());
    };
    let Ok(earlier) = function_file::parse(&text, false) else { return Ok(()) };
    // Compose has no such tables, so they are the user's.
    let (body, environments) = body.split_at(body.find("\n[environments.").unwrap_or(body.len()));
    let is_edited = written != digest(dir, body);
    let model = match compose::load(dir) {
        Ok(Some(model)) => model,
        Err(mistake) if !is_edited => return Err(mistake),
        Ok(None) | Err(_) => return Ok(()),
    };
    // A checkout without `.env` must not empty the settings.
    let lost = lost(dir, &model, body);
    if !lost.is_empty() {
        if !is_edited {
            note(&format!(
                "warning: function.toml is not updated from the Compose file without: {}\n  to go on without one, leave its value or the file empty",
                super::listed(&lost)
            ));
        }
        return Ok(());
    }
    warn_of_changed_secrets(dir, &earlier, &model);
    if is_edited {
        return Ok(());
    }
    let stack = Stack::new(&model)
        .ok_or_else(|| Failure::Usage("the Compose file no longer has a web service".to_owned()))?;
    refuse_renaming(&earlier, &stack)?;
    let mut found = super::settings(dir, &earlier.name, &earlier.spec, &model, &stack)?;
    found.shared.clone_from(&earlier.shared_env);
    let mark: String =
        body.split_inclusive('\n').filter(|line| line.contains(chosen_name::ANNOTATION)).collect();
    crate::detect::write_files(dir, &found)?;
    let new = with_header(dir, &given(dir, &model), &found.to_toml(&earlier.name, &mark)) + environments;
    if new != text {
        fs::write(file, &new).map_err(|why| cannot_write(file, &why))?;
        let changes = only_in(&text, &new, '-') + &only_in(&new, &text, '+');
        note(&format!("updated {} from the Compose file{changes}", file.display()));
        found.notes.iter().filter(|text| text.starts_with("warning")).for_each(|text| note(text));
    }
    Ok(())
}

/// An accessory's volumes belong to its name, so one with a new name would begin empty.
fn refuse_renaming(earlier: &FunctionFile, stack: &Stack<'_>) -> Result<(), Failure> {
    let keys: Vec<String> = stack.with_role(Role::Accessory).iter().map(|service| service.key()).collect();
    let accessories = &earlier.spec.accessories;
    let gone = accessories.iter().find(|(key, it)| !it.volumes.is_empty() && !keys.contains(key));
    let new = keys.iter().find(|key| !accessories.contains_key(*key));
    let Some(((gone, _), new)) = gone.zip(new) else { return Ok(()) };
    Err(Failure::Usage(format!(
        "the Compose file replaces the service `{gone}` by `{new}`, which would not get its data\n  \
         keep the name `{gone}`, or delete function.toml to begin without that data"
    )))
}

/// The variables that the Compose file reads, and `.env`, as far as they are there.
pub(super) fn given(dir: &Path, model: &Model) -> BTreeSet<String> {
    let set = model.trace.is_set.iter().filter(|(_, is_set)| **is_set).map(|(name, _)| name.clone());
    set.chain(dir.join(".env").is_file().then(|| ".env".to_owned())).collect()
}

/// What the settings were written with, and the Compose file would still read. Also the files that it requires.
fn lost(dir: &Path, model: &Model, settings: &str) -> BTreeSet<String> {
    let present = given(dir, model);
    let is_read = |name: &&str| *name == ".env" || model.trace.is_set.contains_key(*name);
    let earlier = capture(&format!("^{GIVEN}(.*)"), settings).unwrap_or_default();
    let gone = earlier.split_whitespace().filter(is_read).filter(|name| !present.contains(*name));
    let files = model.trace.missing.iter().filter(|name| !model.trace.is_set.contains_key(*name));
    gone.map(str::to_owned).chain(files.cloned()).collect()
}

/// Call it once the generated Dockerfiles are written.
pub(in crate::detect) fn with_header(dir: &Path, given: &BTreeSet<String>, settings: &str) -> String {
    let names: String = given.iter().flat_map(|name| [" ", name.as_str()]).collect();
    let body = if names.is_empty() { settings.to_owned() } else { format!("{GIVEN}{names}\n{settings}") };
    format!("{HEADER}{}\n{body}", digest(dir, &body))
}

/// An edit of a generated Dockerfile counts too.
fn digest(dir: &Path, body: &str) -> String {
    let generated = fs::read_dir(dir.join(GENERATED)).into_iter().flatten().flatten();
    let mut paths: Vec<_> = generated.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "Dockerfile"));
    paths.sort();
    // Compose has no such key, so it is the user's.
    let settings: String =
        body.split_inclusive('\n').filter(|line| !line.starts_with("shared_env")).collect();
    let mut all = settings.trim_end().to_owned();
    all.extend(paths.iter().map(|path| tree::read(path)));
    HEXLOWER.encode(&Sha256::digest(&all)[..8])
}

/// The cluster shows no values, so this machine remembers a few bits of each.
fn warn_of_changed_secrets(dir: &Path, file: &FunctionFile, model: &Model) {
    let Some(stack) = Stack::new(model) else { return };
    let kept = dir.join(walk::BUILD_DIR).join("compose");
    let earlier = fs::read_to_string(kept.join("secrets")).unwrap_or_default();
    let mut text = String::new();
    for (name, value) in convert(dir, &file.name, &file.spec, model, &stack).secrets {
        let line = format!("{name} {}\n", HEXLOWER.encode(&Sha256::digest(&value)[..2]));
        if earlier.split_inclusive('\n').any(|old| old.starts_with(&format!("{name} ")) && old != line) {
            note(&format!(
                "warning: the Compose file has a new value for `{name}`, but a secret keeps its value until `muster secret set {name}`"
            ));
        }
        text += &line;
    }
    if text != earlier {
        // In a directory that cannot be written, only this warning is lost.
        drop(tools::prepare(&kept).and_then(|()| fs::write(kept.join("secrets"), text)));
    }
}

/// The settings that `other` lacks, each on a new line after `sign`.
fn only_in(text: &str, other: &str, sign: char) -> String {
    let mut lines = String::new();
    for line in text.lines().filter(|line| !line.starts_with('#') && !other.lines().any(|it| it == *line)) {
        lines += &format!("\n  {sign} {line}");
    }
    lines
}
