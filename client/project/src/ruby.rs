//! Installs the gems of a `Gemfile` with Bundler, and compiles the assets of Rails.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_api::FunctionSpec;
use tokio::process::Command;

use super::detect::{matches, regex};
use super::platform::{self, Target};
use super::tools::{self, Built, cannot_run, cannot_write, check};
use super::{inputs, walk};
use crate::failure::Failure;
use crate::terminal::note;

const GEMFILE: &str = "Gemfile";
const LOCK: &str = "Gemfile.lock";
const CONFIG: &str = ".bundle/config";
const GEMS: &str = ".gems";
const VENDORED: &str = "vendor/bundle";
/// Where Rails compiles its assets to.
const ASSETS: [&str; 5] =
    ["app/assets/builds", "public/assets", "public/packs", "public/vite", "public/vite-ssr"];
const WITHOUT: &str = "development:test";
/// A project in another language may have a Gemfile for its tools.
const RUNS_RUBY: &str = r"\b(bundle|puma|rackup|rails|rake|ruby|sidekiq|thin|unicorn)\b";
/// Bundler would refuse every other version of Ruby.
const PIN: &str = r"^ruby[ (].*";

pub(super) async fn install(
    dir: &Path,
    spec: &FunctionSpec,
    target: &Target,
    built: &mut Built,
) -> Result<(), Failure> {
    let line = spec.command.as_deref().unwrap_or_default().join(" ");
    let is_ruby = matches(RUNS_RUBY, &line) || dir.join("config.ru").is_file();
    let may_use_vendored = super::commands::is_shell_script(spec) && dir.join(VENDORED).is_dir();
    if !(is_ruby || may_use_vendored) || !dir.join(GEMFILE).is_file() {
        return Ok(());
    }
    built.kept.outputs.extend(ASSETS.map(PathBuf::from));
    if dir.join(VENDORED).is_dir() {
        return keep_vendored(dir, built);
    }
    let version = Command::new("ruby").args(["-e", "print RUBY_VERSION"]).output().await;
    let version =
        String::from_utf8_lossy(&version.map_err(|why| cannot_run("ruby", &why))?.stdout).into_owned();
    let gemfile = gemfile(dir, &line, &version)?;
    let to = built.lock(dir).await?.join("ruby");
    let copy = to.join("project");
    let sources = walk::sources(dir, &["node_modules"])?;
    let is_input = regex(r"^Gemfile|\.gem(spec)?$");
    let listed: BTreeSet<PathBuf> = sources
        .iter()
        .filter(|path| is_input.is_match(&path.to_string_lossy()))
        .map(|path| dir.join(path))
        .collect();
    let wanted = inputs::hash(&format!("{gemfile} {version} {}", target.architecture), &listed)?;
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        note("installing the dependencies in Gemfile");
        let copied = sources.iter().try_for_each(|path| platform::copy(&dir.join(path), &copy.join(path)));
        copied
            .and_then(|()| fs::write(copy.join(GEMFILE), &gemfile))
            .map_err(|why| cannot_write(&copy, &why))?;
        if bundle_install(&copy, target).await? {
            tools::finish(&to, &wanted)?;
        }
    }
    built.files.extend([GEMFILE, LOCK, CONFIG].map(|name| (name.into(), copy.join(name))));
    built.environment.host_programs.extend(["ruby", "bundle"].map(str::to_owned));
    if let Some(abi) = fs::read_dir(copy.join(GEMS).join("ruby")).into_iter().flatten().flatten().next() {
        // For commands without `bundle exec`.
        let home = format!("{GEMS}/ruby/{}", abi.file_name().display());
        built.environment.add_path("GEM_HOME", &home);
        built.environment.add_path("PATH", &format!("{home}/bin"));
        built.add_dependencies(GEMS, copy.join(GEMS));
    }
    compile_assets(dir, &copy, spec).await
}

/// Packs the gems that the developer has installed, with the settings by which Bundler finds them.
fn keep_vendored(dir: &Path, built: &mut Built) -> Result<(), Failure> {
    built.kept.dependencies.insert(VENDORED.into());
    let Ok(config) = tools::read(&dir.join(CONFIG)) else { return Ok(()) };
    // The login of a gem server is a setting that is named after its host, with `__` for each dot.
    let settings: String = config.split_inclusive('\n').filter(|line| !line.contains("__")).collect();
    built.add_file(Path::new(CONFIG), settings.as_bytes())
}

/// The project's Gemfile without its version of Ruby, and with a server.
fn gemfile(dir: &Path, command: &str, version: &str) -> Result<String, Failure> {
    let text = tools::read(&dir.join(GEMFILE))?;
    let pin = regex(PIN)
        .find(&text)
        .map(|pin| pin.as_str().to_owned())
        .filter(|pin| !pin.contains(".ruby-version"));
    let declared = pin.or_else(|| tools::read(&dir.join(".ruby-version")).ok());
    if let Some(declared) = declared.filter(|declared| !declared.contains(version)) {
        note(&format!(
            "not used: the version `{}`: gems are installed for Ruby {version}, which the nodes need too",
            declared.trim()
        ));
    }
    let has = |gems: &str| matches(&format!(r#"^\s*gem[ (]+["']({gems})["']"#), &text);
    let needs_server = command.contains("puma") || has("sinatra") && !has("thin|webrick|unicorn|falcon");
    let server = if needs_server && !has("puma") { "\ngem \"puma\"\n" } else { "" };
    Ok(format!("{}{server}", regex(PIN).replace_all(&text, "")))
}

/// Returns whether the gems are in the copy. If not, the function relies on those of the nodes.
async fn bundle_install(copy: &Path, target: &Target) -> Result<bool, Failure> {
    let cannot = |why| cannot_write(copy, &why);
    unpin_bundler(copy)?;
    let mut own = bundle(copy, "install --quiet --retry 1");
    own.env("BUNDLE_PATH", GEMS);
    let mut config = format!("---\nBUNDLE_WITHOUT: \"{WITHOUT}\"\n");
    let installed = check(own, GEMFILE).await;
    let is_packed = installed.is_ok();
    fs::create_dir_all(copy.join(GEMS)).map_err(cannot)?;
    if is_packed {
        config += &format!("BUNDLE_PATH: \"{GEMS}\"\n");
        let is_binary = |path: &PathBuf| path.extension().is_some_and(|end| end == "so" || end == "bundle");
        if !target.is_native() && walk::files(&copy.join(GEMS), |_, _| true)?.iter().any(is_binary) {
            return Err(Failure::failed(format!(
                "some gems have native extensions: run `muster up` on Linux for {}, or add a Dockerfile",
                target.architecture
            )));
        }
    } else {
        check(bundle(copy, "install --quiet --local"), GEMFILE).await.or(installed)?;
        fs::remove_dir_all(copy.join(GEMS)).map_err(cannot)?;
        note(
            "warning: the gems cannot be packed, but this machine has them all: the nodes must have them too",
        );
    }
    // It replaces the developer's, which may have the passwords of gem servers.
    fs::create_dir_all(copy.join(".bundle"))
        .and_then(|()| fs::write(copy.join(CONFIG), config))
        .map_err(cannot)?;
    unpin_bundler(copy).map(|()| is_packed)
}

/// Bundler would download the version of itself that the lock file names.
fn unpin_bundler(copy: &Path) -> Result<(), Failure> {
    let lock = copy.join(LOCK);
    let Ok(text) = tools::read(&lock) else { return Ok(()) };
    let rest = regex(r"\s*^(BUNDLED WITH|RUBY VERSION)\s+.*").replace_all(&text, "");
    fs::write(&lock, rest.as_bytes()).map_err(|why| cannot_write(&lock, &why))
}

fn bundle(copy: &Path, words: &str) -> Command {
    let mut command = Command::new(if cfg!(windows) { "bundle.bat" } else { "bundle" });
    command.args(words.split(' ')).current_dir(copy).env("BUNDLE_GEMFILE", copy.join(GEMFILE));
    command.envs([("BUNDLE_WITHOUT", WITHOUT), ("BUNDLE_SILENCE_ROOT_WARNING", "1")]);
    command
}

/// Writes `public/assets`, as the project's developer would.
async fn compile_assets(dir: &Path, copy: &Path, spec: &FunctionSpec) -> Result<(), Failure> {
    if !dir.join("app/assets").is_dir()
        || !matches("propshaft|sprockets-rails", &tools::read(&copy.join(LOCK))?)
    {
        return Ok(());
    }
    note("compiling the assets");
    let mut rake = bundle(copy, "exec rake assets:precompile");
    // Rails loads only with a key, which the assets do not depend on.
    rake.current_dir(dir).envs([("RAILS_ENV", "production"), ("SECRET_KEY_BASE", "unused")]).envs(&spec.env);
    check(rake, "the assets").await
}
