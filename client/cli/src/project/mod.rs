//! A function's folder: its `function.toml`, its files, and its build output.
//!
//! [`tools`] installs dependencies, if their [`inputs`] have changed, and compiles. [`files`] lists what belongs into the
//! package, and packs it. [`platform`] has what differs on macOS and Windows.

mod files;
mod inputs;
mod platform;
mod tools;

use std::path::{Path, PathBuf};

use muster_client::api::FunctionSpec;

pub(super) use files::Files;
#[cfg(target_os = "linux")]
pub(super) use {
    files::{BUILD_DIR, State, state},
    tools::prepare,
};

use super::failure::Failure;
use super::function_file;

const FUNCTION_FILE: &str = "function.toml";

/// A function's folder, with everything that it needs to run.
pub(super) struct Project {
    pub(super) name: String,
    pub(super) spec: FunctionSpec,
    /// The files of the package. `None` if the function is an image.
    pub(super) files: Option<Files>,
}

impl Project {
    /// Reads a function's folder, installs its dependencies and compiles it.
    pub(super) async fn build(dir: &Path) -> Result<Project, Failure> {
        let file = dir.join(FUNCTION_FILE);
        if !file.is_file() {
            return Err(Failure::Usage(format!(
                "there is no {}: `muster new NAME` creates a function",
                file.display()
            )));
        }
        let function_file::FunctionFile { name, mut spec, .. } = function_file::read(&file, false)?;
        let files = match &spec.image {
            Some(image) => {
                if dir.join("Dockerfile").is_file() {
                    tools::build_image(dir, image).await?;
                }
                None
            }
            None => {
                let lock = tools::lock(dir).await?;
                let made = tools::run(dir, &mut spec.env).await?;
                Some(Files::list(dir, made, lock)?)
            }
        };
        Ok(Project { name, spec, files })
    }
}

/// The absolute path of a folder that exists.
pub(super) fn folder(dir: &Path) -> Result<PathBuf, Failure> {
    dunce::canonicalize(dir)
        .ok()
        .filter(|dir| dir.is_dir())
        .ok_or_else(|| Failure::Usage(format!("there is no directory {}", dir.display())))
}
