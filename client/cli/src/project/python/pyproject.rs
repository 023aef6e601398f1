//! Reads `pyproject.toml`, with the sections and lock files of uv and Poetry.
//!
//! The project's own dependencies become requirements, and the lock file becomes constraints. So development dependencies stay
//! out, and neither tool has to be installed.

mod poetry;

use std::collections::BTreeMap;
use std::path::Path;

use toml::Value;

use super::super::super::failure::Failure;
use super::super::tools::read_toml;
use super::{Dependencies, distribution, file_url};

const FILE: &str = "pyproject.toml";

pub(super) fn read(dir: &Path) -> Result<Option<Dependencies>, Failure> {
    let file = Value::Table(read_toml(&dir.join(FILE))?);
    if at(&file, "project").or(at(&file, "tool.poetry")).is_none() {
        return Ok(None);
    }
    let mut needs =
        Dependencies { file: FILE, has_src_layout: dir.join("src").is_dir(), ..Dependencies::default() };
    needs
        .requirements
        .extend(list(&file, "project.dependencies").filter_map(Value::as_str).map(str::to_owned));
    if at(&file, "project.dependencies").is_none() {
        for (name, value) in entries(&file, "tool.poetry.dependencies").filter(|(name, _)| *name != "python")
        {
            needs.requirements.extend(alternatives(value).filter_map(|one| poetry::requirement(name, one)));
        }
    }
    if needs.requirements.is_empty()
        && list(&file, "project.dynamic").any(|key| key.as_str() == Some("dependencies"))
    {
        // Only the build backend knows them.
        needs.requirements.push(".".to_owned());
        needs.local.insert(dir.to_owned());
    }
    for (name, entry_point) in entries(&file, "project.scripts").chain(entries(&file, "tool.poetry.scripts"))
    {
        needs.scripts.extend(entry_point.as_str().map(|entry_point| (name.clone(), entry_point.to_owned())));
    }
    let pins = pins(dir, &file, &mut needs)?;
    needs.constraints = pins.into_values().flatten().collect();
    if !needs.requirements.is_empty() {
        needs
            .requirements
            .extend(list(&file, "tool.uv.index").chain(list(&file, "tool.poetry.source")).filter_map(index));
    }
    Ok(Some(needs))
}

/// The constraints for each distribution: from the lock file, or else from the sources that the project names.
fn pins(
    dir: &Path,
    file: &Value,
    needs: &mut Dependencies,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let mut pins: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let lock_file =
        ["uv.lock", "poetry.lock"].into_iter().find(|name| dir.join(name).is_file()).unwrap_or("uv.lock");
    let lock = Value::Table(read_toml(&dir.join(lock_file))?);
    let own_name = text(file, "project.name").map(distribution);
    for package in list(&lock, "package") {
        let Some(name) =
            text(package, "name").map(distribution).filter(|name| Some(name) != own_name.as_ref())
        else {
            continue;
        };
        let pin = match at(package, "source").map(|source| url(dir, source, needs)).transpose()?.flatten() {
            Some(url) => format!("{name} @ {url}"),
            None => format!("{name}=={}", text(package, "version").unwrap_or("*")),
        };
        // A lock file has several versions of a distribution if they depend on the platform.
        let is_forked =
            list(&lock, "package").filter(|other| text(other, "name") == text(package, "name")).count() > 1;
        let markers =
            list(package, "resolution-markers").chain(at(package, "markers")).filter_map(Value::as_str);
        let markers = Vec::from_iter(markers.map(|marker| format!("({marker})"))).join(" or ");
        let pin =
            if is_forked { (!markers.is_empty()).then(|| format!("{pin} ; {markers}")) } else { Some(pin) };
        pins.entry(name).or_default().extend(pin.filter(|pin| !pin.ends_with("==*")));
    }
    for (name, source) in entries(file, "tool.uv.sources").chain(entries(file, "tool.poetry.dependencies")) {
        let name = distribution(name);
        if pins.contains_key(&name) || !needs.has(&name) {
            continue;
        }
        if at(source, "workspace").is_some() {
            return Err(Failure::Usage(format!(
                "in {FILE}: `{name}` is a member of a workspace: run `uv lock` here, or give its `path`"
            )));
        }
        pins.extend(url(dir, source, needs)?.map(|url| (name.clone(), vec![format!("{name} @ {url}")])));
    }
    Ok(pins)
}

/// The URL of a source in `pyproject.toml` or a lock file. `None` for an index.
fn url(dir: &Path, source: &Value, needs: &mut Dependencies) -> Result<Option<String>, Failure> {
    let first = |keys: &[&str]| keys.iter().find_map(|key| text(source, key));
    // Poetry's lock file has a `type` and a `url`.
    let of_type = |types: &[&str]| {
        text(source, "url").filter(|_| text(source, "type").is_some_and(|kind| types.contains(&kind)))
    };
    if let Some(path) = first(&["path", "editable", "directory"]).or_else(|| of_type(&["directory", "file"]))
    {
        needs.local.insert(dir.join(path));
        return file_url(&dir.join(path)).map(Some);
    }
    let Some(repository) = first(&["git"]).or_else(|| of_type(&["git"])) else {
        return Ok(text(source, "url").filter(|_| text(source, "type") != Some("legacy")).map(str::to_owned));
    };
    // uv locks `URL?subdirectory=DIR&rev=NAME#COMMIT`.
    let (repository, commit) =
        repository.split_once('#').map_or((repository, None), |(url, commit)| (url, Some(commit)));
    let (repository, query) = repository.split_once('?').unwrap_or((repository, ""));
    let revision = commit.or_else(|| first(&["resolved_reference", "rev", "tag", "branch"]));
    let folder = first(&["subdirectory"])
        .or_else(|| query.split('&').find_map(|pair| pair.strip_prefix("subdirectory=")));
    let revision = revision.map(|revision| format!("@{revision}")).unwrap_or_default();
    let folder =
        folder.map(|folder| format!("#subdirectory={}", folder.replace("%2F", "/"))).unwrap_or_default();
    Ok(Some(format!("git+{}{revision}{folder}", repository.trim_start_matches("git+"))))
}

fn index(source: &Value) -> Option<String> {
    let is_default = at(source, "default").and_then(Value::as_bool) == Some(true)
        || text(source, "priority") == Some("primary");
    Some(format!("--{}index-url {}", if is_default { "" } else { "extra-" }, text(source, "url")?))
}

fn at<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(value, |value, key| value.get(key))
}

fn text<'a>(value: &'a Value, path: &str) -> Option<&'a str> {
    at(value, path)?.as_str()
}

fn list<'a>(value: &'a Value, path: &str) -> std::slice::Iter<'a, Value> {
    at(value, path).and_then(Value::as_array).map_or(&[][..], Vec::as_slice).iter()
}

fn entries<'a>(value: &'a Value, path: &str) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    at(value, path).and_then(Value::as_table).into_iter().flatten()
}

fn alternatives(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter()
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::folder;
    use super::*;

    #[test]
    fn a_uv_project_is_pinned_by_its_lock_file() {
        let project = r#"
            [project]
            name = "My_App"
            dependencies = ["numpy", "lib", "tool", "newer"]
            scripts.serve = "app:main"
            [dependency-groups]
            dev = ["pytest"]
            [tool.uv.sources]
            lib = { workspace = true }
            newer = { git = "https://a.example/newer", tag = "v1" }"#;
        let lock = r#"package = [
            { name = "lib", version = "1", source = { editable = "lib" } },
            { name = "my-app", version = "1", source = { editable = "." } },
            { name = "numpy", version = "1", source = { registry = "x" }, resolution-markers = ["python_version < '3.12'"] },
            { name = "numpy", version = "2", source = { registry = "x" }, resolution-markers = ["python_version >= '3.12'"] },
            { name = "tool", version = "1", source = { git = "https://a.example/t?subdirectory=a%2Fb&rev=main#abc" } }]"#;
        let dir =
            folder(&[(FILE, project), ("uv.lock", lock), ("lib/pyproject.toml", ""), ("src/app.py", "")]);
        let needs = read(dir.path()).unwrap().unwrap();
        assert_eq!(needs.requirements, ["numpy", "lib", "tool", "newer"]);
        let constraints = [
            &format!("lib @ {}", file_url(&dir.path().join("lib")).unwrap()),
            "newer @ git+https://a.example/newer@v1",
            "numpy==1 ; (python_version < '3.12')",
            "numpy==2 ; (python_version >= '3.12')",
            "tool @ git+https://a.example/t@abc#subdirectory=a/b",
        ];
        assert_eq!(needs.constraints, constraints);
        assert_eq!(needs.local, [dir.path().join("lib")].into());
        assert!(needs.has_src_layout && needs.scripts["serve"] == "app:main");

        // Otherwise a stranger's `lib` would be installed from the index.
        let unlocked = folder(&[(FILE, project)]);
        assert!(matches!(read(unlocked.path()), Err(Failure::Usage(text)) if text.contains("uv lock")));
    }

    #[test]
    fn a_poetry_project_is_pinned_by_its_lock_file() {
        let project = r#"
            [tool.poetry]
            source = [{ name = "own", url = "https://a.example/simple", priority = "supplemental" }]
            dependencies = { python = "^3.9", flask = "^3.0", extra = { version = "1", optional = true } }
            group.dev.dependencies.pytest = "*""#;
        let lock = r#"package = [{ name = "Flask", version = "3.0.3", source = { type = "legacy", url = "https://a.example/simple" } }]"#;
        let needs = read(folder(&[(FILE, project), ("poetry.lock", lock)]).path()).unwrap().unwrap();
        assert_eq!(needs.requirements, ["flask>=3.0,<4", "--extra-index-url https://a.example/simple"]);
        assert_eq!(needs.constraints, ["flask==3.0.3"]);
    }

    #[test]
    fn settings_of_tools_alone_are_no_project() {
        assert!(read(folder(&[(FILE, "[tool.ruff]\nline-length = 100")]).path()).unwrap().is_none());
    }
}
