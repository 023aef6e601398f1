//! A project with a Dockerfile.

use std::path::Path;
use std::process::Command;

use super::settings::Detected;
use super::sleep;
use super::tree::{Tree, capture, matches};
use crate::platform;
use crate::terminal::note;

pub(super) fn detect(tree: &Tree) -> Option<Detected> {
    let text = tree.has("Dockerfile").then(|| tree.text("Dockerfile").to_uppercase())?;
    let last_stage = text.rsplit("\nFROM ").next().unwrap_or_default();
    let mut found = Detected::new("a Dockerfile", "", 512, 16);
    let port = capture(r"^\s*EXPOSE\s+(\d+)", last_stage)
        .or_else(|| capture(r#"^(?:CMD|ENTRYPOINT).*(?:--PORT[=", ]+|0\.0\.0\.0:)(\d+)"#, last_stage));
    if let Some(port) = port.and_then(|port| port.parse::<u16>().ok()) {
        found.set("port", u32::from(port));
    }
    super::model_routes::of_server(&start(tree.text("Dockerfile")), &mut found);
    found.notes.push(sleep::stays_off(sleep::UNKNOWN));
    super::volumes::apply(tree, &mut found);
    Some(found)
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
