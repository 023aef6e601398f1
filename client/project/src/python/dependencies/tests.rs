use serde_json::json;

use super::super::super::tests::folder;
use super::super::sources::file_url;
use super::*;

const OWN_INDEX: &str = "https://a.example/simple";

fn read(files: &[(&str, &str)]) -> Dependencies {
    Dependencies::read(folder(files).path()).unwrap().unwrap()
}

fn refusal(files: &[(&str, &str)]) -> String {
    match Dependencies::read(folder(files).path()) {
        Err(Failure::Usage(text)) => text,
        other => panic!("{other:?}"),
    }
}

fn index_of<'a>(needs: &'a Dependencies, name: &str) -> Option<&'a str> {
    needs.indexes.bound[name][0].1.url.as_deref()
}

#[test]
fn includes_are_flattened_and_editable_packages_become_plain() {
    let needs = read(&[
        (
            "requirements.txt",
            "Flask_Login>=1 # why\n-r more/base.txt\n-e git+https://a.example/b#egg=b\npywin32==306",
        ),
        ("more/base.txt", "--editable=lib[x]\n-c c.txt"),
        ("more/c.txt", "six<2"),
        ("lib/setup.py", ""),
    ]);
    assert_eq!(needs.requirements, ["Flask_Login>=1", "./lib[x]", "git+https://a.example/b#egg=b"]);
    assert_eq!(needs.constraints, ["six<2"]);
    assert!(needs.has("flask-login") && !needs.has("flask") && needs.warnings[0].contains("pywin32"));
    assert!(refusal(&[("requirements.txt", "-r requirements.txt")]).ends_with("includes itself"));
}

#[test]
fn requirements_are_read_as_any_editor_saves_them() {
    let dir = folder(&[("requirements/dev.txt", "pytest")]);
    for end in ["\n", "\r\n", "\r"] {
        let text = "\u{feff}# é\na==1 \\\n--hash=sha256:1\nb\t# c\n".replace('\n', end);
        for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            std::fs::write(dir.path().join("requirements/prod.txt"), bytes).unwrap();
            assert_eq!(
                Dependencies::read(dir.path()).unwrap().unwrap().requirements,
                ["a==1 --hash=sha256:1", "b"]
            );
        }
    }
}

#[test]
fn the_project_itself_is_neither_fetched_nor_an_input_of_the_layer() {
    let project = "[project]\nname = 'app'\ndependencies = ['a']\noptional-dependencies = { all = ['App[web]'], web = ['b'], dev = ['c'] }";
    let needs = read(&[("requirements.txt", "-e .[all]"), ("pyproject.toml", project)]);
    assert_eq!(needs.requirements, ["a", "b"]);
    assert!(needs.local.is_empty());
}

#[test]
fn a_build_hook_needs_the_backend() {
    let needs_backend = |more: &str| {
        read(&[("pyproject.toml", &format!("project = {{ name = 'a', version = '1' }}\n{more}"))])
            .own
            .unwrap()
            .needs_backend
    };
    assert!(
        needs_backend("[tool.hatch.build.hooks.custom]")
            && needs_backend("[tool.hatch.build.targets.wheel.hooks.b]")
    );
    assert!(!needs_backend("[tool.hatch.build.targets.wheel]"));
}

#[test]
fn the_default_group_of_pdm_is_installed() {
    let lock = r#"metadata.targets = [{ requires_python = ">=3.12" }]
    package = [
        { name = "A", version = "1.0", groups = ["default"], files = [{ file = "a.whl", hash = "sha256:1" }] },
        { name = "A", version = "1.0", extras = ["x"], groups = ["default"], files = [{ file = "a.whl", hash = "sha256:1" }] },
        { name = "b", version = "2rc1", groups = ["default", "test"], marker = "os_name == 'nt'" },
        { name = "c", version = "3", groups = ["default"], git = "https://a.example/c", ref = "main", revision = "abc" },
        { name = "pytest", version = "8", groups = ["test"] }]"#;
    let with = |wanted: &str| {
        let project = format!(
            "project.dependencies = ['{wanted}']\n[[tool.pdm.source]]\nname = 'own'\nurl = '{OWN_INDEX}'"
        );
        read(&[("pyproject.toml", &project), ("pdm.lock", lock)])
    };
    let needs = with("a[x]>=1");
    assert!(needs.indexes.has_private() && !needs.locked_for.unwrap().allows(&[3, 11]));
    assert_eq!(
        needs.locked.unwrap(),
        ["a==1.0 --hash=sha256:1", "b==2rc1 ; os_name == 'nt'", "c @ git+https://a.example/c@abc"]
    );
    assert!(with("a>=1.1rc1").warnings[0].starts_with("pdm.lock is out of date"));
}

#[test]
fn a_member_gets_its_part_of_the_workspaces_lock_file() {
    let lock = r#"package = [
        { name = "app", source = { editable = "apps/app" }, dependencies = [{ name = "lib", extra = ["x"], marker = "L" }, { name = "tool" }], dev-dependencies = { dev = [{ name = "pytest" }] } },
        { name = "lib", version = "1", source = { editable = "lib" }, optional-dependencies = { x = [{ name = "num", version = "2", marker = "N" }] } },
        { name = "num", version = "1", source = { registry = "https://pypi.org/simple" } },
        { name = "num", version = "2", source = { registry = "https://a.example/simple" }, wheels = [{ hash = "sha256:2" }], dependencies = [{ name = "lib" }] },
        { name = "pytest", version = "1", source = { registry = "https://pypi.org/simple" } },
        { name = "tool", version = "1", source = { git = "https://a.example/t?subdirectory=a%2Fb&rev=main#abc" } }]"#;
    let root = folder(&[
        ("pyproject.toml", "[tool.uv]\nworkspace.members = ['apps/*', 'lib']\nsources.lib.workspace = true"),
        ("uv.lock", lock),
        ("apps/app/pyproject.toml", "[project]\nname = 'app'\ndependencies = ['lib[x] ; L', 'tool']"),
        ("lib/pyproject.toml", "project.name = 'lib'"),
    ]);
    let read = || Dependencies::read(&root.path().join("apps/app")).unwrap().unwrap();
    let lib = format!("lib @ {}", file_url(&root.path().join("lib")).unwrap());
    assert_eq!(index_of(&read(), "num"), Some(OWN_INDEX));
    let locked = [
        &format!("{lib} ; (L)"),
        "num==2 ; (L) and (N) --hash=sha256:2",
        "tool @ git+https://a.example/t@abc#subdirectory=a/b",
    ];
    assert_eq!(read().locked.unwrap(), locked);
    std::fs::remove_file(root.path().join("uv.lock")).unwrap();
    assert_eq!(read().constraints, [lib]);
}

#[test]
fn a_source_that_is_missing_never_becomes_pypi() {
    for (source, said) in [("workspace = true", "no such member"), ("index = 'own'", "does not declare")] {
        let project = format!("project.dependencies = ['lib']\ntool.uv.sources.lib.{source}");
        assert!(refusal(&[("pyproject.toml", &project)]).contains(said));
    }
}

#[test]
fn a_poetry_project_follows_lock_files_of_both_generations() {
    let project = r#"[tool.poetry]
        source = [{ name = "own", url = "https://a.example/simple", priority = "supplemental" }]
        dependencies = { python = "^3.9", flask = "^3.0", extra = { version = "1", optional = true } }"#;
    let old = r#"package = [
        { name = "Flask", version = "3.1", source = { type = "legacy", url = "https://a.example/simple" }, dependencies.n = [{ version = "<2", markers = "A" }, { version = ">=1", markers = "B" }] },
        { name = "n", version = "1" }, { name = "n", version = "2" }]"#;
    let needs = read(&[("pyproject.toml", project), ("poetry.lock", old)]);
    assert_eq!(needs.requirements, ["flask>=3.0,<4"]);
    assert_eq!(needs.constraints, ["flask==3.1", "n==1 ; ((A))", "n==2 ; ((B))"]);
    assert_eq!([index_of(&needs, "flask"), index_of(&needs, "n")], [Some(OWN_INDEX), None]);
    assert_eq!(
        needs.indexes.to_json()["order"],
        json!([{ "url": null, "flat": false }, { "url": OWN_INDEX, "flat": false }])
    );

    let new = r#"package = [{ name = "flask", version = "3.1", groups = ["main", "dev"], markers.main = "A" },
        { name = "pytest", version = "1", groups = ["dev"] }]"#;
    assert_eq!(
        read(&[("pyproject.toml", project), ("poetry.lock", new)]).locked.unwrap(),
        ["flask==3.1 ; A"]
    );
    let outdated = read(&[("pyproject.toml", project), ("poetry.lock", &new.replace("3.1", "2.0"))]);
    assert!(outdated.locked.is_none() && outdated.warnings[0].contains("out of date"));
    assert_eq!(outdated.constraints, ["pytest==1"]);
}

#[test]
fn a_pipfile_is_read_with_or_without_its_lock_file() {
    let pipfile = r#"source = [{ name = "pypi", url = "https://pypi.org/simple" }, { name = "own", url = "https://a.example/simple" }]
        packages = { a = "*", b = { version = ">=1", extras = ["x"], index = "own", os_name = "== 'posix'" } }
        dev-packages.pytest = "*""#;
    let needs = read(&[("Pipfile", pipfile)]);
    assert_eq!(needs.requirements, ["a", "b[x]>=1 ; os_name == 'posix'"]);
    assert_eq!(index_of(&needs, "b"), Some(OWN_INDEX));
    let lock = r#"{"default": {"a": {"version": "==1", "hashes": ["sha256:1"]}}, "develop": {"pytest": {}}}"#;
    assert_eq!(
        read(&[("Pipfile", pipfile), ("Pipfile.lock", lock)]).locked.unwrap(),
        ["a==1 --hash=sha256:1"]
    );
}

#[test]
fn settings_of_tools_alone_are_no_project() {
    assert!(
        Dependencies::read(folder(&[("pyproject.toml", "tool.ruff.fix = true")]).path()).unwrap().is_none()
    );
}
