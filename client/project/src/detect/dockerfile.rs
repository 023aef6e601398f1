//! A project with a Dockerfile.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::settings::Detected;
use super::tree::{Tree, capture, matches, regex};
use super::{helpers, render, shell, sleep};
use crate::terminal::note;
use crate::{platform, volumes};

/// `WORKDIR` and its path, or the source and the target of a `COPY` from the context.
const PLACEMENT: &str =
    r"^\s*(?i:WORKDIR\s+(\S+)|(?:COPY|ADD)\s+(?:--(?:chown|chmod|link)\S*\s+)*([\w./-]+)\s+(\S+))\s*$";

pub(super) fn detect(tree: &Tree) -> Detected {
    let mut found = Detected::new("a Dockerfile", "", 512, 16);
    super::model_routes::of_server(&start(tree.text("Dockerfile")), &mut found);
    found.notes.push(sleep::stays_off(sleep::UNKNOWN));
    super::volumes::apply(tree, &mut found);
    apply_sources(tree, tree.text("Dockerfile"), &mut found);
    found
}

/// Adds what an image cannot declare: its migrations, its keys, its hosts, and the files that its code writes. `tree` is the context
/// of the build, and `dockerfile` the text of its Dockerfile.
fn apply_sources(tree: &Tree, dockerfile: &str, found: &mut Detected) {
    render::apply(tree, found);
    let Ok(Some(mut sources)) = super::from_sources(tree) else { return };
    found.random.append(&mut sources.random);
    let django = format!("env.{}", helpers::DJANGO_VARIABLE);
    if let Some(parts) = sources.more.remove(&django) {
        found.set_shared(helpers::DJANGO_VARIABLE, parts);
    }

    let copies = copies(tree, dockerfile);
    let in_image = |path: &str| {
        let mut all = copies.iter().rev();
        let found =
            all.find_map(|copy| Some(copy.target.join(Path::new(path).strip_prefix(&copy.source).ok()?)));
        Some(found?.to_string_lossy().replace('\\', "/").trim_end_matches('/').to_owned())
    };
    for volume in sources.volumes.iter().filter(|volume| !volume.path.starts_with('/')) {
        match in_image(&volume.path) {
            Some(path) => volumes::add(&mut found.volumes, &path),
            None if found.volumes.iter().any(|kept| Path::new(&kept.path).ends_with(&volume.path)) => {}
            None => found.notes.push(format!(
                "the app's files in `{}` are in no volume: add one for that path in the image",
                volume.path
            )),
        }
    }
    if sources.uses_sqlite && found.volumes.is_empty() {
        found.single_instance("the project may use SQLite, and each instance would have its own database");
    }

    let Some(release) = sources.more.get("release").and_then(toml::Value::as_str) else { return };
    let within = regex(r"\Acd ([\w./-]+) && (.*)").captures(release);
    let [directory, line] = within.map_or(["", release], |found| found.extract().1);
    // Other languages often leave their sources and tools behind in an earlier stage.
    let has_tools =
        matches(r"\bpython|\bflask\b", line) || regex(r"(?i)^FROM\s").find_iter(dockerfile).count() == 1;
    match in_image(directory) {
        Some(directory) if has_tools => {
            let runner = capture(r#"\b(uv|poetry|pipenv|pdm)[", ]+run\b"#, dockerfile);
            let runner = runner.map(|tool| format!("{tool} run env ")).unwrap_or_default();
            found.set("release", shell::within(&format!("{directory}/"), &format!("{runner}{line}")));
        }
        _ => found.notes.push(format!(
            "warning: unless the image migrates its database, set `release`, as in: {release}"
        )),
    }
}

/// A directory of the project that is copied into the image.
struct Copied {
    /// Empty for the whole project.
    source: PathBuf,
    target: PathBuf,
}

/// In the order of the Dockerfile. A later stage usually takes a directory over at the same path.
fn copies(tree: &Tree, dockerfile: &str) -> Vec<Copied> {
    let mut working_dir = PathBuf::from("/");
    let mut all = Vec::new();
    for found in regex(PLACEMENT).captures_iter(dockerfile) {
        if let Some(path) = found.get(1) {
            working_dir.push(path.as_str());
            continue;
        }
        let source: PathBuf = found[2].split('/').filter(|name| !["", "."].contains(name)).collect();
        let target: PathBuf = working_dir.join(&found[3]).components().collect();
        // Only the build knows the value of a variable.
        if tree.dir.join(&source).is_dir() && matches(r"\A[\w./\\-]+\z", &target.to_string_lossy()) {
            all.push(Copied { source, target });
        }
    }
    let stages = regex(r"(?i)^FROM\s");
    let last_stage = stages.split(dockerfile).last().unwrap_or_default();
    // What the last stage does not name has stayed in an earlier one.
    all.retain(|copy| {
        copy.target.iter().nth(1).is_none_or(|top| last_stage.contains(&*top.to_string_lossy()))
    });
    all
}

/// What names the program of the image: its command, or its base image if the command is at most options for that.
fn start(dockerfile: &str) -> String {
    let text = dockerfile.replace("\\\n", " ");
    let last_stage = text.rsplit("\nFROM ").next().unwrap_or_default();
    let command = |name: &str| capture(&format!(r"^{name} +(.*)"), last_stage);
    let words: Vec<&str> = command("ENTRYPOINT").into_iter().chain(command("CMD")).collect();
    match words.first() {
        Some(first) if !matches(r#"^[\["\s]*(-|serve\b)"#, first) => words.join(" "),
        _ => last_stage.lines().next().unwrap_or_default().to_owned(),
    }
}

/// Only a trial shows whether the daemon, the base images and the context are there. Docker's cache keeps the work.
pub(super) fn builds(dir: &Path) -> bool {
    if !platform::is_installed("docker") {
        note("warning: the Dockerfile cannot be built, because Docker is not installed");
        return false;
    }
    note("trying to build the Dockerfile");
    let why = match Command::new("docker").args(["build", "--quiet"]).arg(dir).output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => {
            String::from_utf8_lossy(&output.stderr).trim().lines().last().unwrap_or_default().to_owned()
        }
        Err(why) => why.to_string(),
    };
    note(&format!(
        "warning: the Dockerfile cannot be built: {why}\n  going on without it; delete function.toml to try it again"
    ));
    false
}
