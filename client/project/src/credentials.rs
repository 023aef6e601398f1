//! Keeps the credentials of package indexes out of a package. They are needed only to install.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::Files;
use super::tools::{self, cannot_write};
use crate::dotenv::{self, Dotenv};
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::terminal::note;

/// The files of package managers, besides those with requirements.
const FILES: [&str; 17] = [
    ".npmrc",
    ".pypirc",
    ".yarnrc",
    ".yarnrc.yml",
    "Pipfile",
    "Pipfile.lock",
    "npm-shrinkwrap.json",
    "package-lock.json",
    "package.json",
    "pip.conf",
    "pip.ini",
    "pnpm-lock.yaml",
    "poetry.lock",
    "pyproject.toml",
    "uv.lock",
    "uv.toml",
    "yarn.lock",
];
/// Parts of the names of secret settings, in lower case.
const SECRET_SETTINGS: [&str; 5] = ["_auth", "password", "npmauthtoken", "npmauthident", "private key"];

/// Packs copies without credentials in place of the files that have some.
pub(super) fn remove(files: &mut Files) -> Result<(), Failure> {
    for path in std::mem::take(&mut files.own) {
        match cleaned(&files.dir, &path) {
            None => files.own.push(path),
            Some(text) => {
                note(&format!("packing {} without its credentials", path.display()));
                files.built.add_file(&path, text.as_bytes())?;
            }
        }
    }
    Ok(())
}

/// Packs `.env` files without the variables that the function gets as secrets, because nodes store packages unencrypted.
pub(super) fn remove_variables(files: &mut Files, file: &FunctionFile) -> Result<(), Failure> {
    for path in std::mem::take(&mut files.own) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_dotenv = name.split('.').skip(1).any(|part| part == "env");
        // A file such as `.env.staging` is also in the packages of production and of previews.
        let of_others = name.split('.').flat_map(|part| file.secret_variables_of(part));
        let of_accessories = file.spec.accessories.values().flat_map(|accessory| accessory.secret_env.keys());
        let names = file.spec.secret_env.keys().chain(&file.withheld).chain(of_others).chain(of_accessories);
        let names = names.cloned().collect();
        let cleaned = if is_dotenv { without_variables(&files.dir.join(&path), &names)? } else { None };
        match cleaned {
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

/// `None` if the file sets none of the variables. One that cannot be read, but seems to set one, is refused.
fn without_variables(file: &Path, names: &BTreeSet<String>) -> Result<Option<String>, Failure> {
    let failure = match Dotenv::read(file) {
        Ok(dotenv) => return Ok(dotenv.without(names)),
        Err(failure) => failure,
    };
    let text = ascii_of(file).unwrap_or_default();
    match text.lines().filter_map(dotenv::assigned_name).find(|name| names.contains(*name)) {
        None => Ok(None),
        Some(name) => Err(Failure::Usage(format!(
            "{failure}\n  so it cannot be packed without the secret `{name}`: correct the file, or list it in .musterignore"
        ))),
    }
}

/// The ASCII characters of a file in any encoding, or in several.
fn ascii_of(file: &Path) -> Option<String> {
    let bytes = fs::read(file).ok()?.into_iter().filter(|byte| (1..0x80).contains(byte));
    Some(bytes.map(char::from).collect::<String>().replace("\r\n", "\n").replace('\r', "\n"))
}

/// For a copy of one of a project's files in `dir`.
pub(super) fn remove_in(dir: &Path, path: &Path) -> Result<(), Failure> {
    let Some(text) = cleaned(dir, path) else { return Ok(()) };
    let file = dir.join(path);
    // It may be a link to the original.
    fs::remove_file(&file).and_then(|()| fs::write(&file, text)).map_err(|why| cannot_write(&file, &why))
}

/// For a file that an installer may have written.
pub(super) fn remove_from(file: &Path) -> Result<(), Failure> {
    let Ok(text) = fs::read_to_string(file) else { return Ok(()) };
    fs::write(file, without_logins(&text)).map_err(|why| cannot_write(file, &why))
}

/// `None` if the file can be packed as it is.
fn cleaned(dir: &Path, path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    let has_requirements =
        ["requirements", "constraints"].iter().any(|word| path.to_string_lossy().contains(word))
            && path.extension().is_some_and(|end| end == "txt" || end == "in");
    if !has_requirements && !FILES.contains(&name) {
        return None;
    }
    let file = dir.join(path);
    let text = tools::read_lines(&file).ok().or_else(|| ascii_of(&file))?;
    let is_secret = |line: &&str| {
        name.starts_with('.') && SECRET_SETTINGS.iter().any(|part| line.to_lowercase().contains(part))
    };
    let kept: String = text.split_inclusive('\n').filter(|line| !is_secret(line)).collect();
    Some(without_logins(&kept)).filter(|clean| *clean != text)
}

/// Removes the user and the password from each HTTP URL. A user alone may be a token.
pub(super) fn without_logins(text: &str) -> String {
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part
            .split(|letter: char| letter.is_whitespace() || "/\"'".contains(letter))
            .next()
            .unwrap_or_default();
        let login =
            if clean.ends_with("http") || clean.ends_with("https") { authority.rfind('@') } else { None };
        clean.extend(["://", &part[login.map_or(0, |at| at + 1)..]]);
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::super::tests::folder;
    use super::*;

    #[test]
    fn only_the_files_of_package_managers_lose_their_credentials() {
        for (path, text, clean) in [
            ("requirements/a.txt", "-i https://a:b@c@h.example/x\nd", Some("-i https://h.example/x\nd")),
            ("uv.lock", "git = 'https://token@h.example/a@v1'", Some("git = 'https://h.example/a@v1'")),
            ("a/.npmrc", "//h.example/:_authToken=b\nfund=false\n", Some("fund=false\n")),
            (".npmrc", "fund=false\n_\0a\0u\0t\0h\0=\0b\0\r\0\n\0", Some("fund=false\n")),
            ("package.json", r#"["https://h.example/@a/b", "git+ssh://git@h.example", "password"]"#, None),
            ("settings.py", "URL = 'https://a:b@h.example'", None),
        ] {
            assert_eq!(cleaned(folder(&[(path, text)]).path(), Path::new(path)).as_deref(), clean, "{path}");
        }
    }
}
