//! Finds the application object of a Python web framework.

use std::path::{Path, PathBuf};

use super::super::super::failure::Failure;
use super::super::python::Dependencies;
use super::super::walk;
use super::Detected;

const ASGI: [&str; 4] = ["FastAPI", "Starlette", "Litestar", "Quart"];
const WSGI: [&str; 2] = ["Flask", "Bottle"];
/// They need hundreds of MiB once they are imported and used.
const LARGE: [&str; 8] = [
    "numpy",
    "onnxruntime",
    "opencv-python-headless",
    "pandas",
    "scikit-learn",
    "scipy",
    "tensorflow",
    "torch",
];
/// The files in which applications usually are, the likeliest first.
const USUAL: [&str; 6] = ["main.py", "app.py", "asgi.py", "wsgi.py", "server.py", "__init__.py"];
const THREADS: u32 = 8;

/// An application in a file.
struct Application {
    framework: &'static str,
    /// A variable, or a function that creates the application.
    name: String,
    is_factory: bool,
}

pub(super) fn detect(dir: &Path) -> Result<Option<Detected>, Failure> {
    let is_aside = |path: &PathBuf| {
        path.iter().any(|part| ["docs", "examples", "test", "tests"].iter().any(|aside| part == *aside))
    };
    let top = walk::files(dir, |_, kind| !kind.is_dir())?;
    // Other folders, such as a home directory, are not searched.
    if !top
        .iter()
        .any(|file| file.ends_with("requirements.txt") || file.ends_with("pyproject.toml") || is_python(file))
    {
        return Ok(None);
    }
    let mut files = walk::sources(dir, &["node_modules"])?;
    files.retain(|path| is_python(path) && !is_aside(path));
    files.sort_by_key(|path| {
        (USUAL.iter().position(|usual| path.ends_with(usual)).unwrap_or(USUAL.len()), path.iter().count())
    });
    let django = files.iter().find(|path| path.ends_with("wsgi.py") && dir.join("manage.py").is_file());
    let with_application =
        |path: &PathBuf| Some((path.clone(), application(&muster_files::text::read(dir.join(path)).ok()?)?));
    let (file, mut found) = match django {
        Some(file) => (file.clone(), gunicorn("a Django project", &module(file))),
        None => match files.iter().find_map(with_application) {
            Some((file, application)) => (file.clone(), application.settings(&file)),
            None => return Ok(None),
        },
    };
    let Some(needs) = Dependencies::read(dir)? else {
        return Err(Failure::Usage(format!(
            "found {}, but no list of its dependencies: write them into requirements.txt or pyproject.toml",
            found.what
        )));
    };
    if LARGE.iter().any(|name| needs.has(name)) {
        found.memory_mb = 1024;
    }
    found.more.extend(file.starts_with("src").then(|| r#"env.PYTHONPATH = "src""#.to_owned()));
    Ok(Some(found))
}

fn is_python(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "py")
}

fn module(file: &Path) -> String {
    let file = file.strip_prefix("src").unwrap_or(file).with_extension("");
    Vec::from_iter(file.iter().map(|part| part.to_string_lossy()).filter(|part| part != "__init__")).join(".")
}

/// Looks for `NAME = Framework(`, at the top level or in a function.
fn application(source: &str) -> Option<Application> {
    let (mut function, mut factory) = (None, None::<Application>);
    for line in source.lines() {
        if let Some(rest) = line.strip_prefix("def ") {
            function = rest.split('(').next();
        } else if line.starts_with(char::is_alphabetic) {
            function = None;
        }
        let Some((target, value)) = line.split_once('=').filter(|_| !line.trim_start().starts_with('#'))
        else {
            continue;
        };
        let called = value.trim().split_once('(').and_then(|(called, _)| called.rsplit('.').next());
        let framework = ASGI.into_iter().chain(WSGI).find(|framework| called == Some(framework));
        if line.starts_with(char::is_whitespace) {
            let here = framework.zip(function).map(|(framework, name)| Application {
                framework,
                name: name.to_owned(),
                is_factory: true,
            });
            factory = factory.or(here);
        } else if let Some(framework) = framework
            .or(factory.as_ref().filter(|made| called == Some(&made.name)).map(|made| made.framework))
        {
            return Some(Application {
                framework,
                name: target.split(':').next()?.trim().to_owned(),
                is_factory: false,
            });
        }
    }
    factory
}

impl Application {
    fn settings(&self, file: &Path) -> Detected {
        let what = format!("a {} app in {}", self.framework, file.display());
        let object = format!("{}:{}", module(file), self.name);
        if WSGI.contains(&self.framework) {
            return gunicorn(&what, &format!("{object}{}", if self.is_factory { "()" } else { "" }));
        }
        let mut command = vec!["uvicorn"];
        command.extend(self.is_factory.then_some("--factory"));
        command.extend([object.as_str(), "--host", "$MUSTER_BIND_ADDRESS", "--port", "$PORT"]);
        Detected::new(&what, &command, 256, 32)
    }
}

/// With `--preload`, an application that cannot be imported never listens, so it is not taken for ready.
fn gunicorn(what: &str, object: &str) -> Detected {
    let threads = THREADS.to_string();
    let command =
        ["gunicorn", object, "--preload", "--threads", &threads, "--bind", "$MUSTER_BIND_ADDRESS:$PORT"];
    Detected::new(what, &command, 256, THREADS)
}
