//! Reads `requirements.txt` and the files that it includes.

use std::path::Path;

use super::super::super::failure::Failure;
use super::super::{inputs, tools};
use super::{Dependencies, file_url};

pub(super) const FILE: &str = "requirements.txt";
const DEPTH_MAX: usize = 16;

pub(super) fn read(dir: &Path) -> Result<Dependencies, Failure> {
    let mut requirements = Vec::new();
    flatten(dir, &dir.join(FILE), 0, &mut requirements)?;
    Ok(Dependencies { file: FILE, requirements, local: inputs::of_python(dir), ..Dependencies::default() })
}

/// Adds the lines of a file in a form that is valid in another folder. An editable package becomes a plain one, because its
/// link would lead to this machine.
fn flatten(dir: &Path, file: &Path, depth: usize, lines: &mut Vec<String>) -> Result<(), Failure> {
    if depth > DEPTH_MAX {
        return Err(Failure::Usage(format!("{} includes itself", file.display())));
    }
    // A comment may be in any encoding.
    let text = tools::read(file).or_else(|failure| {
        std::fs::read(file).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).map_err(|_| failure)
    })?;
    let beside =
        |name: &str| Some(file.with_file_name(name.trim_matches(['"', '\'']))).filter(|path| path.exists());
    for line in text.lines().map(|line| line.split(" #").next().unwrap_or_default().trim()) {
        if let Some(included) = option(line, "-r", "--requirement").and_then(beside) {
            flatten(dir, &included, depth + 1, lines)?;
        } else if let Some(constraints) = option(line, "-c", "--constraint").and_then(beside) {
            lines.push(format!("-c {}", file_url(&constraints)?));
        } else if let Some(links) = option(line, "-f", "--find-links").and_then(beside) {
            lines.push(format!("-f {}", file_url(&links)?));
        } else if let Some(package) = option(line, "-e", "--editable") {
            // Without `./`, a folder's name would be looked up in the index.
            let is_bare = !package.starts_with(['.', '/'])
                && dir.join(package.split('[').next().unwrap_or_default()).exists();
            lines.push(format!("{}{package}", if is_bare { "./" } else { "" }));
        } else if !line.is_empty() && !line.starts_with('#') {
            lines.push(line.to_owned());
        }
    }
    Ok(())
}

fn option<'a>(line: &'a str, short: &str, long: &str) -> Option<&'a str> {
    Some(line.strip_prefix(long).or_else(|| line.strip_prefix(short))?.trim_start_matches([' ', '\t', '=']))
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::folder;
    use super::*;

    #[test]
    fn includes_are_flattened_and_editable_packages_become_plain() {
        let dir = folder(&[
            (
                FILE,
                "\u{feff}# all\r\nFlask_Login>=1 # why\r\n-r more/base.txt\r\n-e git+https://a.example/b#egg=b\r\n",
            ),
            ("more/base.txt", "--editable=lib[x]\n-c c.txt"),
            ("more/c.txt", ""),
            ("lib/setup.py", ""),
        ]);
        let needs = read(dir.path()).unwrap();
        let constraints = format!("-c {}", file_url(&dir.path().join("more/c.txt")).unwrap());
        assert_eq!(
            needs.requirements,
            ["Flask_Login>=1", "./lib[x]", &constraints, "git+https://a.example/b#egg=b"]
        );
        assert!(needs.has("flask-login") && !needs.has("flask"));

        let endless = folder(&[(FILE, "-r requirements.txt")]);
        assert!(
            matches!(read(endless.path()), Err(Failure::Usage(text)) if text.ends_with("includes itself"))
        );
    }
}
