//! Rails, Rack and Sinatra.

use super::settings::Detected;
use super::shell::{self, ADDRESS};
use super::tree::{Tree, capture, matches};
use super::{Found, migrations};

const THREADS: u32 = 5;

pub(super) fn detect(tree: &Tree) -> Found {
    let bundled = if tree.has("Gemfile") { "bundle exec " } else { "" };
    let (what, line) = if tree.has("config.ru") {
        let line = match tree.needs("puma unicorn thin webrick rackup") {
            Some("unicorn") => format!("unicorn --listen {ADDRESS}:$PORT"),
            Some("thin" | "webrick" | "rackup") => format!("rackup --host {ADDRESS} --port $PORT"),
            _ => format!("puma --bind tcp://{ADDRESS}:$PORT --workers 0"),
        };
        ("a Rack app".to_owned(), line)
    } else if let Some(file) = tree.find(r"^[^/]+\.rb$", r#"^require\W+sinatra|^get ["']/"#) {
        (format!("a Sinatra app in {file}"), format!("ruby {} -o {ADDRESS} -p $PORT", shell::quote(file)))
    } else if let Some(file) = tree.find(r"^[^/]+\.rb$", r#"ENV(\[|\.fetch\()["']PORT"#) {
        (format!("a Ruby server in {file}"), format!("ruby {}", shell::quote(file)))
    } else {
        return Ok(None);
    };
    let mut found = Detected::new(&what, &format!("{bundled}{line}"), 256, THREADS);
    found.set_shared("RACK_ENV", "production");
    if tree.has("config/application.rb") && tree.needs("rails railties").is_some() {
        add_rails(tree, &mut found);
    }
    Ok(Some(found))
}

fn add_rails(tree: &Tree, found: &mut Detected) {
    found.what = "a Rails app".to_owned();
    found.memory_mb = 512;
    found.set_shared("RAILS_ENV", "production");
    found.set_shared("RAILS_LOG_TO_STDOUT", "1");
    found.set_shared("RAILS_SERVE_STATIC_FILES", "1");
    if tree.has("config/database.yml") {
        let is_sqlite = tree.needs("pg mysql2 trilogy").is_none();
        let production = r"(?s)^production:.*?^\s+database: *((?:db|storage)/[\w.-]+\.sqlite3)\s";
        found.database = capture(production, tree.text("config/database.yml")).map(str::to_owned);
        migrations::add(found, "bundle exec rake db:prepare", is_sqlite && found.database.is_none());
        if is_sqlite {
            found.uses_sqlite = true;
        }
    }
    let is_local =
        matches(r"active_storage\.service *= *:local", tree.text("config/environments/production.rb"));
    if is_local && tree.text("db/schema.rb").contains("active_storage_blobs") {
        found.uploads.push("storage".to_owned());
    }
    if !tree.has("config/master.key") {
        found
            .notes
            .push("Rails needs SECRET_KEY_BASE or RAILS_MASTER_KEY: set one in `secret_env`".to_owned());
    }
}
