//! Recognizes an ordinary project, and writes its `function.toml`.

mod python;

use std::fs;
use std::io::Write;
use std::path::Path;

use super::super::failure::Failure;
use super::super::output::note;
use super::tools::{self, cannot_write};
use super::walk::{self, IGNORE_FILE};
use super::{node, platform};

/// New projects sleep between requests.
const SLEEP: &str = "scaling.sleep_after_ms = \"adaptive\"\nscaling.keep_alive_ms = \"adaptive\"\n";

/// A kind of project, and the settings for it.
#[derive(Debug)]
struct Detected {
    /// Completes "found …".
    what: String,
    /// Empty for an image.
    command: Vec<String>,
    memory_mb: u32,
    concurrency: u32,
    /// Further lines of the file.
    more: Vec<String>,
}

type Detector = fn(&Path) -> Result<Option<Detected>, Failure>;

impl Detected {
    fn new(what: &str, command: &[&str], memory_mb: u32, concurrency: u32) -> Self {
        let command = command.iter().map(|word| (*word).to_owned()).collect();
        Detected { what: what.to_owned(), command, memory_mb, concurrency, more: Vec::new() }
    }

    fn to_toml(&self, name: &str) -> String {
        let program = match self.command.is_empty() {
            true => {
                format!("image = \"function-{}\"", name.to_lowercase().replace('_', "-").trim_matches('-'))
            }
            false => format!("command = {}", toml::Value::from(self.command.clone())),
        };
        let Detected { memory_mb, concurrency, .. } = self;
        let more: String = self.more.iter().map(|line| format!("{line}\n")).collect();
        format!(
            "name = \"{name}\"\n{program}\nmemory_mb = {memory_mb}\nconcurrency = {concurrency}\n{more}{SLEEP}"
        )
    }
}

pub(super) fn write_function_file(dir: &Path, file: &Path) -> Result<(), Failure> {
    let Some(found) = detect(dir, platform::is_installed("docker"))? else {
        return Err(Failure::Usage(format!(
            "there is no {}, and no project that Muster recognizes: a Dockerfile, a Procfile, Django, Flask, an ASGI app, \
             an npm `start` script, Go, Rust or a jar\n  write the file, or create a function with `muster new NAME`",
            file.display()
        )));
    };
    let text = found.to_toml(&name_of(dir));
    fs::write(file, &text).map_err(|why| cannot_write(file, &why))?;
    let shown: String = text.lines().map(|line| format!("\n  {line}")).collect();
    note(&format!("found {}, and wrote {}:{shown}", found.what, file.display()));
    if !found.command.is_empty()
        && walk::sources(dir, &["node_modules"])?.iter().any(|path| path.ends_with(".env"))
    {
        let rules = dir.join(IGNORE_FILE);
        let earlier = if rules.exists() { tools::read(&rules)? } else { String::new() };
        // First, so that a rule of the user's can include it.
        let write = || write!(fs::File::create(&rules)?, ".env\n{earlier}");
        write().map_err(|why| cannot_write(&rules, &why))?;
        note(&format!("added `.env` to {IGNORE_FILE}: give the function its values in `env` and `secrets`"));
    }
    Ok(())
}

/// A Dockerfile says most about a project. Without Docker, it counts only if nothing else does.
fn detect(dir: &Path, has_docker: bool) -> Result<Option<Detected>, Failure> {
    let mut detectors: [Detector; 7] = [dockerfile, procfile, python::detect, go, rust, npm, jar];
    detectors.rotate_left(usize::from(!has_docker));
    detectors.iter().find_map(|detector| detector(dir).transpose()).transpose()
}

/// The folder's name, as far as it is valid for a function.
fn name_of(dir: &Path) -> String {
    let valid = |letter: char| if letter.is_ascii_alphanumeric() || letter == '_' { letter } else { '-' };
    let name: String =
        dir.file_name().unwrap_or_default().to_string_lossy().chars().map(valid).take(64).collect();
    Some(name.trim_matches('-')).filter(|name| !name.is_empty()).unwrap_or("app").to_owned()
}

fn read_if_present(path: &Path) -> Result<Option<String>, Failure> {
    path.is_file().then(|| tools::read(path)).transpose()
}

fn dockerfile(dir: &Path) -> Result<Option<Detected>, Failure> {
    let Some(text) = read_if_present(&dir.join("Dockerfile"))? else { return Ok(None) };
    let text = text.to_uppercase();
    let last_stage = text.rsplit("\nFROM ").next().unwrap_or_default();
    let exposed = last_stage.lines().find_map(|line| {
        line.trim().strip_prefix("EXPOSE ")?.trim().split([' ', '/']).next()?.parse::<u16>().ok()
    });
    let more = Vec::from_iter(exposed.map(|port| format!("port = {port}")));
    Ok(Some(Detected { more, ..Detected::new("a Dockerfile", &[], 512, 16) }))
}

fn procfile(dir: &Path) -> Result<Option<Detected>, Failure> {
    let text = read_if_present(&dir.join("Procfile"))?.unwrap_or_default();
    let Some(line) = text.lines().find_map(|line| line.strip_prefix("web:")).map(str::trim) else {
        return Ok(None);
    };
    if ["npm start", "npm run start", "yarn start", "pnpm start"].contains(&line) {
        return npm(dir);
    }
    let more =
        if dir.join("package.json").is_file() { npm_build(&node::read_package(dir)?) } else { Vec::new() };
    Ok(Some(Detected { command: words_of(line), more, ..Detected::new("a Procfile", &[], 512, 8) }))
}

/// A shell's command line as a command. A plain one needs no shell, so signals reach the program and the node knows its runtime.
fn words_of(line: &str) -> Vec<String> {
    let is_plain = |letter: char| letter.is_alphanumeric() || " -_./:=,@+".contains(letter);
    let mut words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    match words.first_mut() {
        Some(first)
            if !first.contains('=')
                && line.replace("${PORT}", "").replace("$PORT", "").chars().all(is_plain) =>
        {
            if first == "python" {
                first.push('3');
            }
            words
        }
        _ => ["sh", "-c", line].map(str::to_owned).into(),
    }
}

fn npm(dir: &Path) -> Result<Option<Detected>, Failure> {
    if !dir.join("package.json").is_file() {
        return Ok(None);
    }
    let package = node::read_package(dir)?;
    let default = dir.join("server.js").is_file().then_some("node server.js");
    let Some(start) = package["scripts"]["start"].as_str().or(default) else { return Ok(None) };
    let line = package["scripts"]["prestart"]
        .as_str()
        .map_or_else(|| start.to_owned(), |before| format!("{before} && {start}"));
    let mut more = npm_build(&package);
    more.push(r#"env.NODE_ENV = "production""#.to_owned());
    Ok(Some(Detected {
        command: words_of(&line),
        more,
        ..Detected::new("an npm `start` script", &[], 256, 32)
    }))
}

fn npm_build(package: &serde_json::Value) -> Vec<String> {
    Vec::from_iter(package["scripts"].get("build").map(|_| r#"build = "npm run build""#.to_owned()))
}

fn go(dir: &Path) -> Result<Option<Detected>, Failure> {
    let text = read_if_present(&dir.join("go.mod"))?.unwrap_or_default();
    let module = text.lines().find_map(|line| line.strip_prefix("module")?.split_whitespace().next());
    let is_version = |part: &&str| part.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok());
    let name = module.and_then(|module| module.trim_matches('"').rsplit('/').find(|part| !is_version(part)));
    Ok(name.map(|name| Detected::new("a Go module", &[&format!("bin/{name}")], 128, 64)))
}

fn rust(dir: &Path) -> Result<Option<Detected>, Failure> {
    let manifest = tools::read_toml(&dir.join("Cargo.toml"))?;
    let package = manifest.get("package");
    let first_binary = || manifest.get("bin")?.get(0)?.get("name");
    let name = package.and_then(|package| {
        package.get("default-run").or_else(first_binary).or(package.get("name"))?.as_str()
    });
    Ok(name.map(|name| Detected::new("a Rust package", &[&format!("bin/{name}")], 128, 64)))
}

fn jar(dir: &Path) -> Result<Option<Detected>, Failure> {
    let mut jars = Vec::new();
    for folder in ["", "target/", "build/libs/"] {
        for entry in fs::read_dir(dir.join(folder)).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".jar") && !name.ends_with("-sources.jar") && !name.ends_with("-javadoc.jar") {
                jars.push((entry.metadata().map_or(0, |found| found.len()), format!("{folder}{name}")));
            }
        }
    }
    // The largest one has the dependencies. Spring Boot reads `server.port`.
    let command = ["java", "-XX:MaxRAMPercentage=75", "-Dserver.port=$PORT", "-jar"];
    Ok(jars
        .iter()
        .max()
        .map(|(_, jar)| Detected::new("a jar", &[&command[..], &[jar.as_str()]].concat(), 512, 32)))
}

#[cfg(test)]
mod tests {
    use super::super::super::function_file;
    use super::super::tests::folder;
    use super::*;

    type Project<'a> = &'a [(&'a str, &'a str)];

    #[test]
    fn ordinary_projects_are_recognized() {
        let needs = ("requirements.txt", "");
        let projects: &[(Project<'_>, &str)] = &[
            (&[needs, ("main.py", "app = FastAPI()")], r#"["uvicorn", "main:app", "#),
            (
                &[
                    needs,
                    ("tests/a.py", "app = FastAPI()"),
                    ("app/web/api.py", "api: FastAPI = fastapi.FastAPI(\n)"),
                ],
                r#""app.web.api:api""#,
            ),
            (&[needs, ("src/shop/app.py", "app = Starlette()")], "env.PYTHONPATH = \"src\""),
            (&[needs, ("main.py", "def make():\n    app = FastAPI()\n")], r#""--factory", "main:make""#),
            (
                &[needs, ("main.py", "def make():\n    app = FastAPI()\napi = make()")],
                r#"["uvicorn", "main:api", "#,
            ),
            (&[("requirements.txt", "pandas"), ("app.py", "app = Flask(__name__)")], "memory_mb = 1024"),
            (
                &[needs, ("flaskr/__init__.py", "def create_app(a=None):\n    app = Flask(__name__)")],
                r#""flaskr:create_app()""#,
            ),
            (
                &[
                    needs,
                    ("manage.py", ""),
                    ("site/wsgi.py", ""),
                    ("package.json", r#"{"scripts": {"start": "a"}}"#),
                ],
                r#""site.wsgi""#,
            ),
            (
                &[("Procfile", "\u{feff}release: a\r\nweb: python app.py $PORT\r\n")],
                r#"["python3", "app.py", "$PORT"]"#,
            ),
            (&[("Procfile", "web: A=1 ./serve")], r#"["sh", "-c", "A=1 ./serve"]"#),
            (&[("package.json", r#"{"scripts": {"start": "node ./bin/www"}}"#)], r#"["node", "./bin/www"]"#),
            (
                &[("package.json", r#"{"scripts": {"start": "node a", "build": "tsc"}}"#)],
                r#"build = "npm run build""#,
            ),
            (&[("go.mod", "module a.example/shop/v2\n")], r#"["bin/shop"]"#),
            (&[("Cargo.toml", "[package]\nname = 'shop'")], r#"["bin/shop"]"#),
            (
                &[("build/libs/a-plain.jar", "1"), ("build/libs/a.jar", "12")],
                r#""-jar", "build/libs/a.jar"]"#,
            ),
            (
                &[("Dockerfile", "FROM a\nEXPOSE 1\nFROM b\nexpose 80/tcp"), ("go.mod", "module a")],
                "port = 80",
            ),
        ];
        for (files, part) in projects {
            let text = detect(folder(files).path(), true).unwrap().unwrap().to_toml("My_App");
            assert!(text.contains(part), "{part}\n{text}");
            assert_eq!(function_file::parse(&text, false).unwrap().name, "My_App");
        }
        let both = folder(&[("Dockerfile", ""), ("go.mod", "module a")]);
        assert_eq!(detect(both.path(), false).unwrap().unwrap().what, "a Go module");
        assert!(detect(folder(&[("notes.py", ""), ("package.json", "{}")]).path(), true).unwrap().is_none());
        let unlisted = detect(folder(&[("app.py", "app = Flask(__name__)")]).path(), true);
        assert!(matches!(unlisted, Err(Failure::Usage(text)) if text.contains("requirements.txt")));
    }

    #[test]
    fn any_folder_gives_a_valid_name() {
        for (folder, name) in [("/a/My shop.v2", "My-shop-v2"), ("/a/.api", "api"), ("/a/商店", "app")] {
            assert_eq!(name_of(Path::new(folder)), name);
        }
    }
}
