//! `muster new`: a folder with a new function.

use std::fs;
use std::path::Path;

use clap::ValueEnum;
use serde::Serialize;

use super::failure::Failure;
use super::output::{Output, note};

/// Create a directory with a new function
///
/// `muster run NAME` runs it on this machine, and `muster up NAME` deploys it.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster new hello\n  muster new resize --lang node")]
pub(super) struct Arguments {
    /// The function's name, which becomes the name of the directory
    #[arg(value_parser = function_name)]
    name: String,
    /// What the function is written in
    #[arg(long, short, value_enum, default_value_t, value_name = "LANGUAGE")]
    lang: Language,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Language {
    #[default]
    Python,
    Node,
    Shell,
    Rust,
    Go,
    /// A server in a container image
    Docker,
}

/// The function's name in the templates.
const NAME: &str = "__NAME__";
/// The name of its image, which has no capital letters.
const IMAGE: &str = "__IMAGE__";

/// The files of a template, each with its path.
macro_rules! template {
    ($folder:literal: $($path:literal),*) => {
        &[$(($path, include_str!(concat!("../templates/", $folder, "/", $path)))),*]
    };
}

impl Language {
    fn template(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Language::Python => template!("python": "handler.py", "function.toml", "README.md"),
            Language::Node => template!("node": "handler.js", "function.toml", "README.md"),
            Language::Shell => template!("shell": "handler.sh", "function.toml", "README.md"),
            Language::Rust => {
                template!("rust": "src/main.rs", "Cargo.toml", "function.toml", "README.md", ".musterignore")
            }
            Language::Go => {
                template!("go": "main.go", "go.mod", "function.toml", "README.md", ".musterignore")
            }
            Language::Docker => template!("docker": "server.py", "Dockerfile", "function.toml", "README.md"),
        }
    }
}

#[derive(Serialize)]
struct CreatedProject {
    name: String,
    files: Vec<String>,
}

pub(super) fn run(output: &Output, Arguments { name, lang }: Arguments) -> Result<(), Failure> {
    let folder = Path::new(&name);
    let cannot = |what: &Path, why: std::io::Error| {
        Failure::failed(format!("cannot create {}: {why}", what.display()))
    };
    if folder.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::failed(format!(
            "the directory {name} exists and is not empty: choose another name"
        )));
    }
    let image = format!("function-{}", name.to_lowercase());
    let mut files = Vec::new();
    for (path, text) in lang.template() {
        let path = folder.join(path);
        let parent = path.parent().unwrap_or(folder);
        fs::create_dir_all(parent).map_err(|why| cannot(parent, why))?;
        fs::write(&path, text.replace(NAME, &name).replace(IMAGE, &image))
            .map_err(|why| cannot(&path, why))?;
        files.push(path.display().to_string());
    }
    let text = files.join("\n");
    output.show(&CreatedProject { name: name.clone(), files }, || text)?;
    if cfg!(target_os = "linux") {
        note(&format!("next: `muster run {name}` runs it on this machine, `muster up {name}` deploys it"));
    } else {
        note(&format!("next: `muster up {name}` deploys it"));
    }
    Ok(())
}

/// The rule of the API for names of functions.
fn function_name(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=64).contains(&text.len()) && text.bytes().all(is_plain) {
        Ok(text.to_owned())
    } else {
        Err("expected 1 to 64 of the characters A-Z a-z 0-9 - _".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::super::function_file;
    use super::*;

    #[test]
    fn every_template_has_a_valid_function_file() {
        for language in Language::value_variants() {
            let files = language.template();
            let (_, text) = files.iter().find(|(path, _)| *path == "function.toml").unwrap();
            let file = function_file::parse(&text.replace(NAME, "a-b"), false).unwrap();
            assert_eq!(file.name, "a-b");
            assert!(file.spec.scaling.sleep_after_ms.is_some() && file.spec.close_old_versions);
            assert_eq!(file.spec.image.is_some(), *language == Language::Docker);
            // The settings in comments are valid too, and have the default values.
            let all = text.replace(NAME, "a-b").replace("\n# ", "\n").replace("Some settings", "# ");
            let with_all = function_file::parse(&all, false).unwrap().spec;
            assert_eq!(with_all.env.len(), 1);
            assert_eq!(muster_client::api::FunctionSpec { env: Default::default(), ..with_all }, file.spec);
        }
    }
}
