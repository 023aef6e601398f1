//! The variables without which an app does not start: its signing keys, and the settings in a file such as `.env.example`.

use std::collections::BTreeMap;

use super::python;
use super::settings::{Detected, Server};
use super::tree::{Tree, matches, regex};
use crate::dotenv::Dotenv;

pub(super) const EXAMPLES: &str = r"^(\.?env[._-](example|sample|template|dist)|(example|sample)\.env)$";
/// Variables for which any random value will do. Others, such as `STRIPE_SECRET_KEY`, come from a third party.
pub(super) const SIGNING_KEY: &str =
    "^(((DJANGO|FLASK|JWT|CSRF)_)?SECRET_KEY|(DJANGO|FLASK|JWT|SESSION|COOKIE)_SECRET)$";
/// How Python, PHP and Node read a variable, up to its name.
const READ: &str =
    r#"(?:(?:environ\[|_ENV\[|\b(?:getenv|environ\.get|config|env(?:\.\w+)?)\()\s*["']|process\.env\.)"#;
const SOURCES: &str = r"\.(py|php|[cm]?js|ts)$";

/// Whether the published value of a variable can be used. That of a secret is a placeholder.
pub(super) fn is_setting(name: &str) -> bool {
    matches(r"\A[A-Za-z_]\w*\z", name) && !matches("^PORT$|^MUSTER_|SECRET|PASS|PWD|SALT|TOKEN|KEY", name)
}

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    if found.server == Server::Files {
        return;
    }
    let read = |path: &str| Dotenv::read(&tree.dir.join(path)).map(|file| file.variables).unwrap_or_default();
    let file = tree.paths(EXAMPLES).first().copied();
    let example = file.map(read).unwrap_or_default();
    // What the user has chosen in `.env` is never replaced.
    let mut chosen: BTreeMap<_, _> =
        tree.paths(r"/\.env$").into_iter().chain([".env"]).flat_map(read).collect();
    chosen.retain(|name, value| example.get(name) != Some(&*value));

    let secret = regex(&format!(r"{READ}(\w*SECRET\w*)"));
    let texts = tree.sources(SOURCES).into_iter().map(|path| tree.text(path));
    let uses = texts.filter(|text| text.contains("SECRET")).flat_map(|text| secret.captures_iter(text));
    let names = uses.map(|used| used[1].to_owned()).chain(example.keys().cloned());
    found.random.extend(names.filter(|name| matches(SIGNING_KEY, name)));
    found.random.retain(|name| !chosen.contains_key(name));

    let Some(file) = file else { return };
    let code: String = tree.sources(python::SOURCES).into_iter().map(|path| tree.text(path)).collect();
    let mut taken = Vec::new();
    for (name, value) in example.iter().filter(|(name, _)| is_setting(name) && !chosen.contains_key(*name)) {
        let key = format!("env.{name}");
        let is_debug = name.ends_with("DEBUG");
        let names_server = value.contains("://") && !value.starts_with("sqlite");
        if !names_server && !found.more.contains_key(&key) && is_required(name, is_debug, &code) {
            found.set(&key, if is_debug { "0" } else { value.as_str() });
            taken.push(name.as_str());
            if value.starts_with("sqlite") {
                found.uses_sqlite = true;
            }
        }
    }
    if !taken.is_empty() {
        found.notes.push(format!(
            "the code has no default for these variables of {file}, so check them in `env`: {}",
            taken.join(", ")
        ));
    }
}

/// Whether Python code reads a variable without a default. A switch that may be `None` is off already.
fn is_required(name: &str, is_switch: bool, code: &str) -> bool {
    let raises = format!(
        r#"(environ\[|\b(config|env(\.\w+)?)\()["']{name}["'](, *cast=[\w()]+)?[\])] *($|[^ ,=]|,$|==)"#
    );
    let is_none = format!(r#"[=:] *(os\.)?(getenv|environ\.get)\(["']{name}["']\)(,?$|\.)"#);
    matches(&raises, code)
        || !is_switch && matches(&is_none, code)
        || name == "DATABASE_URL" && matches(r"(env\.db(_url)?|dj_database_url\.config)\(\)", code)
}
