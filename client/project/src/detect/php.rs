//! PHP scripts, with or without Composer.

use super::settings::{Detected, Server};
use super::shell::{self, ADDRESS};
use super::tree::{Tree, capture};
use super::{Found, helpers, node};
use crate::random_secrets::LARAVEL_KEY;

/// The top comes after those that exist to keep the rest private.
const ROOTS: [&str; 10] =
    ["public", "web", "webroot", "public_html", "htdocs", "www", ".", "html", "src", "app"];
const PROCESSES: u32 = 4;

pub(super) fn detect(tree: &Tree) -> Found {
    let with_index =
        ROOTS.into_iter().find(|root| tree.has(format!("{root}/index.php").trim_start_matches("./")));
    let is_php = !tree.sources(r"^[^/]+\.php$").is_empty() && !tree.has("package.json")
        || tree.text("Procfile").contains("heroku-php-");
    let Some(root) = with_index.or(is_php.then_some(".")) else { return Ok(None) };
    let mut found =
        Detected { server: Server::PerRequest, ..Detected::new("a PHP app", &line(root), 256, PROCESSES) };
    found.set_shared("PHP_CLI_SERVER_WORKERS", PROCESSES.to_string());
    if let [only] = tree.sources(r"^[^/]+\.php$")[..]
        && with_index.is_none()
        && !tree.has("index.html")
    {
        found.set_shared("MUSTER_PHP_INDEX", only);
    }
    node::add_build(tree, &mut found);
    if tree.has("artisan") && tree.needs("laravel/framework").is_some() {
        add_laravel(tree, &mut found);
    }
    if let Some(file) = tree.find(r"\.php$", r"session_start\(|sqlite:|SQLite3|file_put_contents\(") {
        found.single_instance(&format!(
            "{file} keeps sessions or data in files, which end with their instance unless they are in a volume"
        ));
    }
    Ok(Some(found))
}

fn add_laravel(tree: &Tree, found: &mut Detected) {
    found.what = "a Laravel app".to_owned();
    found.random.insert(LARAVEL_KEY.to_owned());
    // Its default is a file in the instance.
    found.set_shared("LOG_CHANNEL", "stderr");
    if tree.paths(r"^database/migrations/.*\.php$").is_empty() {
        return;
    }
    let default = capture(r#"env\(["']DB_CONNECTION["'], *["'](\w+)"#, tree.text("config/database.php"));
    if default.is_none_or(|name| name == "sqlite") {
        found.database = Some("database/database.sqlite".to_owned());
        found.uses_sqlite = true;
    } else {
        found.notes.push(
            "the migrations need a database: set DB_HOST and the like in `env` and `secret_env`".to_owned(),
        );
    }
    found.set("release", "php artisan migrate --force");
}

fn line(root: &str) -> String {
    format!(
        "php -d display_errors=0 -d log_errors=1 -d variables_order=EGPCS -S {ADDRESS}:$PORT -t {} {}",
        shell::quote(root),
        helpers::PHP_ROUTER
    )
}

/// Replaces the server of Heroku's buildpack, whose last argument is the document root.
pub(super) fn without_buildpack(given: &str) -> String {
    let given = given.replace("$(composer config bin-dir)/", "");
    let (before, last) = shell::last_command(&given);
    match capture(r"^\S*heroku-php-\w+(?:\s+-v|\s+-\w\s+\S+)*\s*(\S*)$", last) {
        Some(root) => {
            before.to_owned()
                + &line(
                    Some(root.trim_matches(['/', '"', '\''])).filter(|root| !root.is_empty()).unwrap_or("."),
                )
        }
        None => given,
    }
}
