//! Finds the application object of a WSGI or ASGI framework, or its factory.

use super::imports::{self, Module};
use super::settings::Detected;
use super::tree::{Tree, capture, matches, regex, stem};
use super::{migrations, python, python_script};

const ASGI: &str = "FastAPI|Starlette|Litestar|Quart|FastHTML|fast_app|asgi.App|ASGIApp";
const WSGI: &str = "Flask|APIFlask|Bottle|default_app|Dash|Eve|falcon.App|falcon.API";
/// A block for `python app.py` that does more than to start a server.
const PREPARES: &str =
    r"(?s)^if __name__.*\b(create_all|init\w*|create_(db|table|database)\w*|setup\w*|load_model\w*)\(";

#[derive(Clone, Copy)]
struct Application<'t> {
    file: &'t str,
    framework: &'t str,
    /// A variable, or a function that creates the application.
    name: &'t str,
    is_factory: bool,
}

pub(super) fn detect(tree: &Tree) -> Option<Detected> {
    let Application { file, framework, name, is_factory } = find(tree)?;
    let what = format!("a {framework} app in {file}");
    let module = Module::of(tree, file);
    let object = format!("{}:{name}", module.name);
    let source = tree.text(file);
    let is_asgi = framework == "plain ASGI" || ASGI.split('|').any(|known| known == framework);
    let mut found = match (framework, capture(r"^(\w+) *= *\w+\.server$", source)) {
        // Such a function runs the server itself, and returns no application.
        _ if is_factory && name == "main" => return None,
        // Its import would start a server.
        _ if matches(r"^((app|application|bottle|uvicorn|socketio)\.)?run\(", source) => {
            return Some(python_script::of_file(tree, file));
        }
        _ if matches(PREPARES, source) && matches(r"\brun\(", source) => {
            return Some(python_script::of_file(tree, file));
        }
        ("Dash", Some(server)) => python::gunicorn(tree, &what, &format!("{}:{server}", module.name)),
        ("Dash", None) => return Some(python_script::of_file(tree, file)),
        _ if is_asgi => python::uvicorn(&what, &object, is_factory),
        _ => python::gunicorn(tree, &what, &format!("{object}{}", if is_factory { "()" } else { "" })),
    };
    migrations::of_python(tree, &module, &object, &mut found);
    module.place(&mut found);
    Some(found)
}

fn find(tree: &Tree) -> Option<Application<'_>> {
    let mut files = tree.sources(python::SOURCES);
    if let Some(named) = capture(r#"FLASK_APP *= *["']?([\w./-]+)"#, tree.text(".flaskenv")) {
        files.sort_by_key(|file| imports::name_of(file) != imports::name_of(named));
    }
    let created =
        regex(&format!(r"^(\s*)(?:(\w+)(?:[:,][^=]*| *= *\w+)? *=|return) *(?:\w+\.)*?({ASGI}|{WSGI})\("));
    let all: Vec<_> = files.iter().filter_map(|file| created_in(file, tree.text(file), &created)).collect();
    let Some(first) = all.first() else { return files.iter().find_map(|file| bare(tree, file)) };
    // The file that calls a factory knows its arguments, and the one that imports an application may add its routes.
    let used = if first.is_factory {
        format!(r"^(\w+)(?::[^=\n]*| *= *\w+)? *= *(?:\w+\.)*{}\(", first.name)
    } else {
        format!(r"^from [\w.]+ import (?:\w+, *)*(?:{0} as (\w+)|({0})\b)", first.name)
    };
    let is_entry = |file: &str| {
        first.is_factory || matches("^(wsgi|asgi|main|run|index|app|application|startup|webapp)$", stem(file))
    };
    let variable = files.iter().find_map(|file| {
        let own = all.iter().find(|app| app.file == *file && !app.is_factory).copied();
        own.or_else(|| {
            let name = capture(&used, tree.text(file))?;
            if !is_entry(file) {
                return None;
            }
            Some(Application { file, name, is_factory: false, ..*first })
        })
    });
    variable.or(Some(*first))
}

/// Looks for `NAME = Framework(`, at the top level or in a function.
fn created_in<'t>(file: &'t str, source: &'t str, created: &regex_lite::Regex) -> Option<Application<'t>> {
    let mut block = "";
    let mut all = Vec::new();
    for line in source.lines() {
        if line.starts_with(char::is_alphabetic) {
            block = line;
        }
        let Some(found) = created.captures(line) else { continue };
        let function = capture(r"^def (\w+)", block);
        let variable = if matches("^(class |async |if __name__)", block) { None } else { found.get(2) };
        if let Some((name, framework)) = function.or(variable.map(|name| name.as_str())).zip(found.get(3)) {
            all.push(Application {
                file,
                framework: framework.as_str(),
                name,
                is_factory: function.is_some(),
            });
        }
    }
    // Others are mounted in the one that is called `app`.
    all.into_iter().min_by_key(|app| (app.is_factory, app.name != "app"))
}

/// An application without a framework that Muster knows.
fn bare<'t>(tree: &'t Tree, file: &'t str) -> Option<Application<'t>> {
    let source = Some(tree.text(file))?;
    if !python::lists_dependencies(tree) {
        return None;
    }
    let asgi = capture(r"^async def (app|application)\(scope\b", source);
    let by_file = || {
        if ["wsgi", "asgi"].contains(&stem(file)) { capture(r"^(app|application) *=", source) } else { None }
    };
    let name = asgi.or(capture(r"^def (app|application)\(\w+, \w+\)", source)).or_else(by_file)?;
    let framework = if asgi.is_some() || stem(file) == "asgi" { "plain ASGI" } else { "plain WSGI" };
    Some(Application { file, framework, name, is_factory: false })
}
