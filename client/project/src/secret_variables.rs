//! Packs `.env` files without the variables that the function gets as secrets, because nodes store packages unencrypted.

use std::collections::BTreeSet;
use std::path::Path;

use super::{Files, tools};
use crate::dotenv::Dotenv;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::terminal::note;

/// The files of direnv, Flask and Wrangler.
const OTHER_NAMES: [&str; 3] = [".envrc", ".flaskenv", ".dev.vars"];
/// The extensions of code and of templates. What looks like a value there is an expression or a placeholder.
const WITHOUT_VALUES: &str = "bash cjs dist example j2 js md mjs php ps1 py rb sample sh template tpl ts";

pub(super) fn remove(files: &mut Files, file: &FunctionFile) -> Result<(), Failure> {
    for path in std::mem::take(&mut files.own) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let text =
            if is_dotenv(&name) { cleaned(&files.dir.join(&path), &secrets_in(&name, file))? } else { None };
        match text {
            None => files.own.push(path),
            Some(text) => {
                note(&format!(
                    "packing {} with only the variables that are not in `secret_env`",
                    path.display()
                ));
                files.built.add_file(&path, text.as_bytes())?;
            }
        }
    }
    Ok(())
}

fn is_dotenv(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_env = |part: &str| part.split(['-', '_', '~']).next() == Some("env");
    name.split('.').skip(1).any(is_env) || OTHER_NAMES.contains(&name.as_str())
}

/// A file such as `.env.staging` is also in the packages of production and of previews.
fn secrets_in(name: &str, file: &FunctionFile) -> BTreeSet<String> {
    let of_others = name.split('.').flat_map(|part| file.secret_variables_of(part));
    let of_accessories = file.spec.accessories.values().flat_map(|accessory| accessory.secret_env.keys());
    file.spec
        .secret_env
        .keys()
        .chain(&file.withheld)
        .chain(of_others)
        .chain(of_accessories)
        .cloned()
        .collect()
}

/// `None` if the file can be packed as it is. Fails if one of the `secrets` seems to have a value that cannot be removed.
fn cleaned(path: &Path, secrets: &BTreeSet<String>) -> Result<Option<String>, Failure> {
    let has_values = !WITHOUT_VALUES.split(' ').any(|end| path.extension().is_some_and(|own| own == end));
    let suspects: Vec<&String> = if has_values { secrets.iter().collect() } else { Vec::new() };
    let raw = tools::ascii_of(path).unwrap_or_default();
    let refusal = |cause: &dyn std::fmt::Display, name: &str| {
        Failure::Usage(format!(
            "{cause}\n  so it cannot be packed without the secret `{name}`: correct the file, or list it in .musterignore"
        ))
    };
    let dotenv = match Dotenv::read(path) {
        Ok(dotenv) => dotenv,
        // Lines may have run together, so the name need not begin a word.
        Err(cause) => match suspects.iter().find(|name| before_values(&raw, name).next().is_some()) {
            Some(name) => return Err(refusal(&cause, name)),
            None => return Ok(None),
        },
    };
    let is_set = |name: &String| dotenv.variables.get(name).is_some_and(|value| !value.is_empty());
    if !secrets.iter().any(is_set) && !suspects.iter().any(|name| gives_value(&raw, name)) {
        return Ok(None);
    }
    let text = dotenv.without(secrets);
    match suspects.iter().find(|name| gives_value(&text, name)) {
        Some(name) => Err(refusal(&format!("{}: a value contains another assignment", path.display()), name)),
        None => Ok(Some(text)),
    }
}

/// Whether the text gives the variable a value, in the syntax of any tool, and even in a comment.
fn gives_value(text: &str, name: &str) -> bool {
    before_values(text, name)
        .any(|before| !before.ends_with(|last: char| last.is_alphanumeric() || "_.-?&;".contains(last)))
}

/// The text before each `NAME=value` or `NAME: value`. An empty value and a substitution do not count.
fn before_values<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    const PADDING: [char; 5] = [' ', '\t', '"', '\'', '`'];
    text.match_indices(name).filter_map(move |(at, _)| {
        let rest = text[at + name.len()..].trim_start_matches(PADDING);
        let value = rest.strip_prefix('=').or(rest.strip_prefix(": "))?.trim_start_matches(PADDING);
        let is_none =
            value.is_empty() || ["\n", "#", "${", "$("].iter().any(|start| value.starts_with(start));
        (!is_none).then_some(&text[..at])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_of_a_secret_is_packed_and_other_files_are_left_alone() {
        const REFUSED: Option<&str> = Some("refused");
        let dir = tempfile::tempdir().unwrap();
        for (name, content, packed) in [
            (".env", &b"A=1\nWORD=sesame\n"[..], Some("A=1\n")),
            (".ENV_prod", b"WORD=sesame\nWORD=\nA=1", Some("A=1\n")),
            (".env~", b"#WORD=sesame\nA=1", Some("A=1\n")),
            (".flaskenv", b"WORD=sesame\nB=${WORD}\nPASSWORD=x", Some("B=${WORD}\nPASSWORD=x\n")),
            (".env", b"A=1W\0O\0R\0D\0=\0s\0", REFUSED),
            (".env", b"# gr\xfcn\nWORD: sesame\n", REFUSED),
            (".env", b"\"WORD=sesame\"\n", REFUSED),
            (".env", b"$env:WORD=\"sesame\"\n", REFUSED),
            (".env", b"A=1 WORD=sesame\n", REFUSED),
            ("prod.env", b"A=\"open\nWORD=sesame\nB=x\"\n", REFUSED),
            (".envrc", b"use nix\nexport WORD=sesame\n", REFUSED),
            (".envrc", b"use nix\nexport WORD=\"$(pass word)\"\n", None),
            (".env", b"# gr\xfcn\nWORD=\"\"\nA=1\n", None),
            (".env", b"URL=http://a/?WORD=on\n", None),
            (".env.example", b"Copy this file\nWORD=changeme\n", None),
            ("settings.env.py", b"import os\nWORD = os.environ['WORD']\n", None),
            ("environment", b"WORD=sesame\n", None),
        ] {
            let path = dir.path().join(name);
            std::fs::write(&path, content).unwrap();
            let found = if is_dotenv(name) { cleaned(&path, &["WORD".to_owned()].into()) } else { Ok(None) };
            let found = found.unwrap_or_else(|refusal| {
                assert!(!refusal.to_string().contains("sesame"), "{refusal}");
                REFUSED.map(str::to_owned)
            });
            assert_eq!(found.as_deref(), packed, "{name}: {}", content.escape_ascii());
        }
    }
}
