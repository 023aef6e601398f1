//! What a spec changes about its image.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{COMMAND_WORDS_MAX, InvalidSpec, Program, Source, Spec, check, within};
use crate::ids::PackageDigest;
use crate::layout::Since;
use crate::services::is_host_name;

/// Each is a mount of the sandbox.
const MOUNTS_MAX: u64 = 64;
/// Nothing is mounted at or below these.
const RESERVED: [&str; 5] = ["/dev", "/proc", "/sys", "/run/muster", "/.muster"];

/// `None`: the image decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    pub entrypoint: Option<Vec<String>>,
    pub args: Option<Vec<String>>,
    pub working_dir: Option<String>,
    #[serde(with = "Since::<20>")]
    pub user: Option<String>,
    #[serde(with = "Since::<20>")]
    pub host_name: Option<String>,
    #[serde(with = "Since::<20>")]
    pub stop_signal: Option<String>,
    /// Whether it may take more memory than it has reserved.
    #[serde(with = "Since::<20>")]
    pub memory_grows: bool,
    /// The source of each mount, by its path. An absolute one is a path of the instance itself. Any other is the entry of
    /// `files` whose name is the position of the mount.
    #[serde(with = "Since::<20>")]
    pub mounts: BTreeMap<String, String>,
    #[serde(with = "Since::<20>")]
    pub files: Option<PackageDigest>,
    /// The paths of mounts and volumes.
    #[serde(with = "Since::<20>")]
    pub read_only: BTreeSet<String>,
}

impl Container {
    /// The package of its mounts, in the form in which hosts fetch and unpack one.
    pub fn source_of_files(&self) -> Option<Source> {
        Some(Source { program: Program::Command(Vec::new()), package: Some(self.files?) })
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let single = [&self.working_dir, &self.user, &self.host_name, &self.stop_signal];
        let mounts = self.mounts.iter().flat_map(|(path, source)| [path, source]).chain(&self.read_only);
        self.entrypoint.iter().chain(&self.args).flatten().chain(single.into_iter().flatten()).chain(mounts)
    }
}

impl Spec {
    /// Whether its container has settings that the Docker engine lacks.
    pub(super) fn needs_sandbox(&self) -> bool {
        let Container { user, mounts, read_only, .. } = &*self.container;
        let words = || self.container.texts().chain(self.app.health_command.iter().flatten());
        let is_named = |variable: &String| words().any(|word| word.contains(&format!("$({variable})")));
        let names_secret = self.app.stack.is_some() && self.app.secret_env.keys().any(is_named);
        user.is_some() || !mounts.is_empty() || !read_only.is_empty() || names_secret
    }

    pub(super) fn validate_container(&self) -> Result<(), InvalidSpec> {
        let container = &*self.container;
        check(
            self.source.image().is_some() || *container == Container::default(),
            "container",
            "needs an `image`",
        )?;
        within("container", container.texts().count() as u64, 0, COMMAND_WORDS_MAX as u64)?;
        check(
            !container.texts().any(|text| text.contains('\0')),
            "container",
            "must not contain a NUL character",
        )?;
        let is_absolute = container.working_dir.as_ref().is_none_or(|folder| folder.starts_with('/'));
        check(is_absolute, "container.working_dir", "must begin with `/`")?;
        let is_name = container.host_name.as_ref().is_none_or(|name| name.len() < 64 && is_host_name(name));
        check(is_name, "container.host_name", "must be a host name of at most 63 characters")?;
        within("container.mounts", container.mounts.len() as u64, 0, MOUNTS_MAX)?;
        for (path, source) in &container.mounts {
            let is_own = source.starts_with('/');
            let problem = format!(
                "`{path:.200}`: must be an absolute path without `..`, outside of /dev, /proc and /sys"
            );
            check(is_free(path) && (!is_own || is_free(source)), "container.mounts", &problem)?;
            let problem = format!("`{source:.200}` has not been uploaded: deploy it with `muster up`");
            check(is_own || container.files.is_some(), "container.mounts", &problem)?;
        }
        Ok(())
    }
}

fn is_free(path: &str) -> bool {
    let is_below =
        |own: &&str| path.strip_prefix(own).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let is_clean = |rest: &str| rest.split('/').all(|name| !["", ".", ".."].contains(&name));
    path.strip_prefix('/').is_some_and(is_clean) && !RESERVED.iter().any(is_below)
}
