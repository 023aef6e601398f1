//! Keeps the credentials of package indexes and of Hugging Face out of a package. They are needed only to install.

use std::fs;
use std::path::Path;

use super::tools::{self, cannot_write};
use super::{Files, IGNORE_FILE, Rules};
use crate::detect::regex;
use crate::failure::Failure;
use crate::terminal::note;

/// The manifests and lock files of package managers, besides those with requirements. In lower case.
const MANIFESTS: &str = "npm-shrinkwrap.json package-lock.json package.json pdm.lock pip.conf pip.ini pipfile pipfile.lock \
                         pnpm-lock.yaml poetry.lock pylock.toml pyproject.toml setup.cfg uv.lock uv.toml yarn.lock";
/// How the names of their files of settings begin.
const SETTINGS: [&str; 4] = [".npmrc", ".pypirc", ".yarnrc", "pdm.toml"];
/// Parts of the names of secret settings, in lower case.
const SECRET_SETTINGS: [&str; 5] = ["_auth", "password", "npmauthtoken", "npmauthident", "private key"];

/// Packs copies without credentials in place of the files that have some.
pub(super) fn remove(files: &mut Files) -> Result<(), Failure> {
    let mut rules = Rules::new(&files.dir, IGNORE_FILE);
    for path in std::mem::take(&mut files.own) {
        let file = files.dir.join(&path);
        if is_login_for_models(&file) && !rules.matched(&file, false).is_whitelist() {
            let path = path.display();
            note(&format!(
                "leaving out {path}, a login of Hugging Face: `!{path}` in {IGNORE_FILE} packs it"
            ));
            continue;
        }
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

/// Its library keeps the token beside the models that it has downloaded.
fn is_login_for_models(file: &Path) -> bool {
    (file.ends_with("token") || file.ends_with("stored_tokens")) && file.with_file_name("hub").is_dir()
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
    let whole = path.to_string_lossy().to_lowercase();
    let name = path.file_name()?.to_string_lossy().to_lowercase();
    let has_requirements = ["requirements", "constraints", "reqs"].iter().any(|word| whole.contains(word))
        && [".txt", ".in", ".lock", ".pip"].iter().any(|end| name.ends_with(end));
    let has_settings = SETTINGS.iter().any(|start| name.starts_with(start));
    if !has_requirements && !has_settings && !MANIFESTS.split(' ').any(|manifest| manifest == name) {
        return None;
    }
    let file = dir.join(path);
    let text = tools::read_lines(&file).ok().or_else(|| tools::ascii_of(&file))?;
    let kept = if has_settings { without_secret_settings(&text) } else { text.clone() };
    // Poetry exports the login of an index without TLS in this option too.
    let kept = regex(r"(--trusted-host[ =]+)\S*@").replace_all(&kept, "$1");
    Some(without_logins(&kept)).filter(|clean| *clean != text)
}

/// A value may go on in the lines that are indented further.
fn without_secret_settings(text: &str) -> String {
    let mut kept = String::new();
    let mut secret_indent = None;
    for line in text.split_inclusive('\n') {
        let indent = line.len() - line.trim_start().len();
        if secret_indent.is_some_and(|secret| indent > secret) {
            continue;
        }
        let is_secret = SECRET_SETTINGS.iter().any(|part| line.to_lowercase().contains(part));
        let goes_on = line
            .split(" #")
            .next()
            .is_some_and(|code| code.trim_end().ends_with([':', '=', '>', '|', '-', '+']));
        secret_indent = (is_secret && goes_on).then_some(indent);
        if !is_secret {
            kept += line;
        }
    }
    kept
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
    fn a_login_of_hugging_face_is_packed_only_by_name() {
        let dir = folder(&[
            (".musterignore", "!/own/token"),
            ("hf/hub/a", ""),
            ("hf/token", ""),
            ("lib/token", ""),
            ("own/hub/a", ""),
            ("own/token", ""),
        ]);
        let mut files = Files::list(dir.path(), crate::Built::default()).unwrap();
        remove(&mut files).unwrap();
        assert_eq!(files.own, ["hf/hub/a", "lib/token", "own/hub/a", "own/token"].map(Path::new));
    }

    #[test]
    fn only_the_files_of_package_managers_lose_their_credentials() {
        for (path, text, clean) in [
            ("requirements/a.txt", "-i https://a:b@c@h.example/x\nd", Some("-i https://h.example/x\nd")),
            ("uv.lock", "git = 'https://token@h.example/a@v1'", Some("git = 'https://h.example/a@v1'")),
            ("a/.npmrc", "//h.example/:_authToken=b\nfund=false\n", Some("fund=false\n")),
            (".npmrc", "fund=false\n_\0a\0u\0t\0h\0=\0b\0\r\0\n\0", Some("fund=false\n")),
            (".yarnrc.yml", "a:\n  npmAuthToken: >-\n    b\n  c: d\n", Some("a:\n  c: d\n")),
            (".yarnrc.yml", "npmAuthToken: # ci\n  b\nc: d\n", Some("c: d\n")),
            (".pypirc", "[own]\npassword =\n  b\n", Some("[own]\n")),
            (".npmrc.bak", "_auth=b\nfund=false\n", Some("fund=false\n")),
            (
                "Requirements.lock",
                "--trusted-host a:b@h.example:81\nd",
                Some("--trusted-host h.example:81\nd"),
            ),
            ("pdm.lock", "url = 'https://a:b@h.example'", Some("url = 'https://h.example'")),
            ("package.json", r#"["https://h.example/@a/b", "git+ssh://git@h.example", "password"]"#, None),
            ("settings.py", "URL = 'https://a:b@h.example'", None),
        ] {
            assert_eq!(cleaned(folder(&[(path, text)]).path(), Path::new(path)).as_deref(), clean, "{path}");
        }
    }
}
