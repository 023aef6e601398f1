//! A function file that adds to a Compose file. The conversion is appended to its text as one table, so that a mistake is still
//! reported with its line.

use std::path::Path;
use std::sync::Arc;

use muster_core::functions::THE_APP;
use serde::Deserialize;
use serde_json::json;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::environments::merge;
use super::{FunctionFile, Source};
use crate::detect::{ComposeSettings, Composed, convert_compose};
use crate::failure::Failure;
use crate::file;

pub(super) const KEY: &str = "converted-from-compose";
const BEGINNING: &str = "\n# The conversion of the Compose file.\n";

/// The keys that decide about the conversion.
#[derive(Deserialize)]
struct Head {
    name: Option<String>,
    compose: Option<ComposeSettings>,
}

/// The text with the conversion, if the file adds to a Compose file. It does if it has `compose`, or names no code of its own.
/// `files`: those of `-f`.
pub(super) fn extend(
    path: &Path,
    text: &str,
    source_follows: bool,
    files: &[String],
) -> Result<Option<(String, Composed)>, Failure> {
    let Ok(table) = text.parse::<toml::Table>() else { return Ok(None) };
    let has = |key: &str| table.keys().any(|name| name.eq_ignore_ascii_case(key));
    if !has("compose") && (source_follows || ["image", "command", "dockerfile"].into_iter().any(has)) {
        let why = "has an `image` or a `command`, so it replaces the Compose file of -f: remove that key";
        return if files.is_empty() {
            Ok(None)
        } else {
            Err(Failure::Usage(format!("{} {why}", file::shown(path))))
        };
    }
    let Head { name, compose } = file::from_toml(text, |_| ())
        .map_err(|why| Failure::Usage(format!("in {}{why}", file::shown(path))))?;
    let dir =
        crate::folder(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?;
    let Some((settings, mut composed)) =
        convert_compose(&dir, name.as_deref(), &compose.unwrap_or_default(), files)?
    else {
        let missing =
            || Failure::Usage(format!("{} adds to a Compose file, but there is none", file::shown(path)));
        return if has("compose") { Err(missing()) } else { Ok(None) };
    };
    // A secret that the function file names itself has the value that the user has set.
    composed
        .secrets
        .retain(|name, _| !["\"", "'"].iter().any(|quote| text.contains(&format!("{quote}{name}{quote}"))));
    let converted = toml::to_string(&json!({KEY: settings})).expect("the settings have no null");
    Ok(Some((format!("{text}{BEGINNING}{converted}"), composed)))
}

/// What the user has written, and the conversion.
pub(super) fn split(text: &str) -> (&str, &str) {
    text.split_at(text.find(BEGINNING).unwrap_or(text.len()))
}

/// Lays the user's keys over those of the conversion.
pub(super) fn hoist(top: &mut DeTable<'_>) {
    let Some(DeValue::Table(mut base)) = top.remove(KEY).map(Spanned::into_inner) else { return };
    merge_volumes(&mut base, top);
    if let Some((DeValue::Table(converted), DeValue::Table(own))) = base
        .get_mut("accessories")
        .map(Spanned::get_mut)
        .zip(top.get_mut("accessories").map(Spanned::get_mut))
    {
        for (key, own) in own.iter_mut() {
            if let (Some(DeValue::Table(base)), DeValue::Table(own)) =
                (converted.get_mut(key).map(Spanned::get_mut), own.get_mut())
            {
                merge_volumes(base, own);
            }
        }
    }
    merge(&mut base, std::mem::take(top), false);
    *top = base;
}

/// A volume adds to the one with its name or its path, or else to the list.
fn merge_volumes<'t>(base: &mut DeTable<'t>, own: &mut DeTable<'t>) {
    let Some(DeValue::Array(converted)) = base.get_mut("volumes").map(Spanned::get_mut) else { return };
    let Some(DeValue::Array(added)) = own.get("volumes").map(|it| it.get_ref().clone()) else { return };
    own.remove("volumes");
    for volume in added {
        let text =
            |of: &Spanned<DeValue<'_>>, key| of.get_ref().get(key)?.get_ref().as_str().map(str::to_owned);
        let same = |key| converted.iter().position(|other| text(other, key) == text(&volume, key));
        let known = same("name").or(same("path")).and_then(|at| converted.get_mut(at));
        match (known.map(Spanned::get_mut), volume.get_ref()) {
            (Some(DeValue::Table(base)), DeValue::Table(own)) => merge(base, own.clone(), false),
            _ => converted.push(volume),
        }
    }
}

impl FunctionFile {
    pub(super) fn with_composed(mut self, composed: Option<Arc<Composed>>) -> FunctionFile {
        for (key, arguments) in composed.iter().flat_map(|composed| &composed.secret_build_args) {
            let dockerfile = match self.sources.get_mut(key) {
                Some(Source::Dockerfile(dockerfile)) => Some(dockerfile),
                _ if key == THE_APP => self.dockerfile.as_mut(),
                _ => None,
            };
            if let Some(dockerfile) = dockerfile {
                dockerfile.secret_args.clone_from(arguments);
            }
        }
        // Muster has chosen its value, so it cannot lead to production.
        if composed.is_some() {
            self.shared_env.insert(crate::detect::helpers::DJANGO_VARIABLE.to_owned());
        }
        FunctionFile { composed, ..self }
    }
}
