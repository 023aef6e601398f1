//! A Django project, wherever its `manage.py` is.

use super::paths::Scope;
use super::settings::Detected;
use super::tree::{Tree, below, capture, matches, parent, regex, stem};
use super::{helpers, imports, python, shell, volumes};

const APPLICATION: &str = r"^(\w+) *= *(?:get_wsgi_application|WSGIHandler)\(";
/// The code before the last string of the setting, and that string.
const MEDIA: &str = r#"^MEDIA_ROOT *(=.*)["']([\w/-]+)["']\)* *$"#;

/// The directory of `manage.py`, and the file with the application.
pub(super) fn entry(tree: &Tree) -> Option<(&str, &str)> {
    // Flask-Script has a file of this name too.
    let is_django = |path: &&str| tree.text(path).contains("DJANGO") || tree.needs("django").is_some();
    let Some(manage) = tree.sources(r"(^|/)manage\.py$").into_iter().find(is_django) else {
        return Some(("", tree.needs("django").and_then(|_| tree.find(r"^[^/]+\.py$", APPLICATION))?));
    };
    let root = parent(manage);
    let wanted = if tree.needs("channels").is_some() { "asgi" } else { "wsgi" };
    let entries = tree.sources(r"(^|/)[aw]sgi\.py$").into_iter().filter(|path| path.starts_with(root));
    Some((root, entries.min_by_key(|path| stem(path) != wanted)?))
}

pub(super) fn module(root: &str, entry: &str) -> String {
    imports::name_of(below("src", below(root, entry)))
}

pub(super) fn detect(tree: &Tree) -> Option<Detected> {
    let (root, entry) = entry(tree)?;
    if root.is_empty() && !tree.has("manage.py") {
        return single_file(tree, entry);
    }
    let files = tree.sources(r"(settings[^/]*|settings/[^/]+|production)\.py$");
    let settings: String = files.iter().map(|path| tree.text(path)).collect();

    let what =
        if root.is_empty() { "a Django project".to_owned() } else { format!("a Django project in {root}/") };
    let module = module(root, entry);
    let object =
        format!("{module}:{}", capture(r"^(application|app) *=", tree.text(entry)).unwrap_or("application"));
    let mut found = match stem(entry) {
        "asgi" => python::uvicorn(&what, &object, false),
        _ => python::gunicorn(tree, &what, object.trim_end_matches(":application")),
    };
    found.line = shell::within(root, &found.line);
    if below(root, entry).starts_with("src/") {
        found.set_shared("PYTHONPATH", "src");
    }
    if tree.needs("wagtail django-cms django-oscar").is_some() {
        found.memory_mb = 512;
    }

    let command = |words: &str| shell::within(root, &format!("python manage.py {words} --noinput"));
    // A build must write neither to a bucket nor elsewhere on this machine. It has no secrets, so the settings may not load.
    if matches(r"^STATIC_ROOT *=.*(_DIR|_ROOT)", &settings) && tree.needs("django-storages").is_none() {
        found.set(
            "build",
            format!(
                "{} || echo Instances will collect the static files when they start.",
                command("collectstatic")
            ),
        );
    }
    found.database = if settings.contains("sqlite") { volumes::database(tree, root) } else { None };
    if found.database.is_some() {
        found.set("release", command("migrate --run-syncdb"));
    } else if matches(r"backends\.(postg|mysql|oracle)|DATABASE_URL|dj_database_url|\.db(_url)?\(", &settings)
    {
        found.set("release", command("migrate"));
    }
    // Projects often set it without ever storing a file.
    let has_uploads = tree.needs("wagtail django-cms django-oscar django-filer").is_some()
        || tree.find(python::SOURCES, r"\b(File|Image)Field\(|default_storage|FileSystemStorage\(").is_some();
    let media = files.iter().find_map(|file| {
        let (_, [before, name]) = regex(MEDIA).captures(tree.text(file))?.extract();
        Scope { tree, file, directory: root }.path(before, name)
    });
    if has_uploads && media.is_none() && matches("^MEDIA_ROOT", &settings) {
        found.notes.push("uploads are in no volume: add one for MEDIA_ROOT".to_owned());
    }
    if has_uploads && !matches("^DEFAULT_FILE_STORAGE", &settings) {
        found.uploads.extend(media);
    }
    let is_migrated = found.database.is_some() && !tree.has("Procfile");
    complete(&settings, is_migrated, &mut found);
    Some(found)
}

/// A file that has its own settings and views.
fn single_file(tree: &Tree, file: &str) -> Option<Detected> {
    let object = format!("{}:{}", stem(file), capture(APPLICATION, tree.text(file))?);
    let mut found = python::gunicorn(tree, &format!("a Django app in {file}"), &object);
    complete(tree.text(file), false, &mut found);
    Some(found)
}

/// `is_migrated`: whether `release` reaches its SQLite database.
fn complete(settings: &str, is_migrated: bool, found: &mut Detected) {
    if settings.contains("sqlite") {
        found.uses_sqlite = true;
    }
    let (parts, more) = if is_migrated {
        ("hosts,static", "")
    } else {
        ("hosts,static,sqlite", "; it also migrates an SQLite database at each start")
    };
    let variable = helpers::DJANGO_VARIABLE;
    found.set_shared(variable, parts);
    found.notes.push(format!(
        "{variable} adds the function's host names to ALLOWED_HOSTS, and serves static files{more}"
    ));
    if !found.uploads.is_empty() {
        found
            .notes
            .push(format!("to serve the uploads in MEDIA_ROOT to every visitor, add `media` to {variable}"));
    }
}
