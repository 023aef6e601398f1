//! What a service mounts: data becomes a volume, and configuration is copied into its image.

use std::path::{Path, PathBuf};

use muster_core::volumes::is_database;
use serde_json::Value;

use super::conversion::{Converter, Part};
use super::images::GENERATED;
use super::service::{Role, Service};
use crate::detect::tree::matches;
use crate::detect::usage::items;
use crate::detect::volumes::{CODE, DISPOSABLE};
use crate::volumes::{add, covers};

/// A bound directory with such a name has data, even if it is not empty.
const DATA: &str = r"(?i)(^|[/_.-])(\w*data|media|storage|uploads|instance|volumes)(/|$)";
/// Sockets and temporary files.
const SCRATCH: &str = r"^/(dev|proc|sys|tmp|(var/)?run)(/|$)";

/// A file or directory of the project, and its path in an image.
pub(super) struct Copied<'d> {
    pub(super) source: PathBuf,
    pub(super) target: &'d str,
}

impl<'d> Converter<'_, 'd> {
    /// Adds the volumes, and returns what the image needs.
    pub(super) fn mounts(&mut self, service: &Service<'d>, part: &mut Part) -> Vec<Copied<'d>> {
        let mut copies = Vec::new();
        for mount in items(&service.keys["volumes"]) {
            if has_data(self.dir, service, mount) {
                self.volume(service, mount, part);
            } else if let Some(source) =
                mount["source"].as_str().filter(|path| mount["type"] == "bind" && is_within(self.dir, path))
            {
                copies.extend(self.copy(service, mount, source.into()));
            }
        }
        let document = self.usage.document;
        for mount in items(&service.keys["configs"]) {
            let name = mount["source"].as_str().unwrap_or_default();
            let config = &document["configs"][name];
            let source = if let Some(path) = config["file"].as_str().filter(|path| is_within(self.dir, path))
            {
                PathBuf::from(path)
            } else if let Some(text) =
                config["content"].as_str().filter(|text| !self.passwords.is_password("", text))
                && matches(r"\A\w[\w.-]*\z", name)
                && !service.is_built()
            {
                let path = format!("{GENERATED}/{name}");
                self.out.files.insert(path.clone(), text.to_owned());
                self.dir.join(path)
            } else {
                continue;
            };
            if let Some(copy) = self.copy(service, mount, source) {
                self.usage.take(config);
                copies.push(copy);
            }
        }
        copies
    }

    /// A worker or a release has the volumes and the image of the app.
    pub(super) fn shared_mounts(&mut self, service: &Service<'d>, app: &mut Part) {
        let web = self.stack.web();
        for key in ["volumes", "configs"] {
            for mount in items(&service.keys[key]) {
                if has_data(self.dir, service, mount) {
                    self.volume(service, mount, app);
                } else if !web.is_built()
                    && mount["type"] != "volume"
                    && items(&web.keys[key]).any(|other| other == mount)
                {
                    self.usage.take(mount);
                }
            }
        }
    }

    fn volume(&mut self, service: &Service<'d>, mount: &'d Value, part: &mut Part) {
        let target = mount["target"].as_str().unwrap_or_default();
        add(&mut part.volumes, target);
        if !part.volumes.iter().any(|volume| covers(volume, target)) {
            return self.note(
                service,
                &format!("gets no volume at `{target}`, because it has too many or nested ones"),
            );
        }
        self.usage.take(mount);
        let Some(source) = mount["source"].as_str() else { return };
        let document = self.usage.document;
        self.usage.enter(&document["volumes"][source]);
        let stack = self.stack;
        let is_apart = |other: &&Service<'_>| {
            other.name != service.name
                && [other.role, service.role].contains(&Role::Accessory)
                && items(&other.keys["volumes"]).any(|theirs| theirs["source"] == source)
        };
        if let Some(other) = stack.services.iter().find(is_apart) {
            self.note(service, &format!("does not share its volume at `{target}` with `{}`", other.name));
        }
        if mount["type"] == "bind" && !is_empty(source) {
            self.note(
                service,
                &format!("gets a new volume at `{target}`, without the files on this machine"),
            );
        }
    }

    /// An image that is built has the project's files already, and mounts them only for development.
    fn copy(&mut self, service: &Service<'d>, mount: &'d Value, source: PathBuf) -> Option<Copied<'d>> {
        let target = mount["target"].as_str()?;
        if service.is_built() {
            self.note(service, &format!("does not get the mount at `{target}`: its Dockerfile must copy what it needs there, and its command must not be one for development"));
            return None;
        }
        // A Dockerfile would expand these.
        if matches(r"[$*?\[\n]", &format!("{}{target}", source.display())) {
            return None;
        }
        self.usage.take(mount);
        Some(Copied { source, target })
    }
}

/// Whether an entry of `volumes` is for what the service writes and must keep.
pub(super) fn has_data(dir: &Path, service: &Service<'_>, mount: &Value) -> bool {
    let source = mount["source"].as_str().unwrap_or_default();
    let target = mount["target"].as_str().unwrap_or_default();
    let is_disposable = matches(SCRATCH, target) || service.is_built() && matches(DISPOSABLE, target);
    if is_disposable || mount["read_only"] == true || !matches(r"\A/.", target) || target.contains("initdb.d")
    {
        return false;
    }
    if mount["type"] != "bind" {
        return mount["type"].as_str().is_none_or(|kind| kind == "volume");
    }
    let path = Path::new(source);
    if path.is_file()
        || !path.exists() && matches(r"\w\.\w{2,6}$|Caddyfile$|^/etc/(localtime|timezone)$", target)
    {
        return is_database(target);
    }
    match path.strip_prefix(dir) {
        Ok(_)
            if names_in(source).iter().any(|name| matches(CODE, name))
                && !target.starts_with("/var/lib/") =>
        {
            false
        }
        Ok(own) => {
            is_empty(source) || matches(DATA, &own.to_string_lossy()) || target.starts_with("/var/lib/")
        }
        // A directory of the server on which the project used to run.
        Err(_) => !dir.starts_with(path) && !service.context().starts_with(path),
    }
}

/// Also if it is missing. Hidden files such as `.gitkeep` do not count.
fn is_empty(directory: &str) -> bool {
    names_in(directory).iter().all(|name| name.starts_with('.'))
}

fn names_in(directory: &str) -> Vec<String> {
    let all = std::fs::read_dir(directory).into_iter().flatten().flatten();
    all.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Whether it exists in the project. Other files of this machine are never uploaded.
fn is_within(dir: &Path, path: &str) -> bool {
    let real = dunce::canonicalize(path).ok().zip(dunce::canonicalize(dir).ok());
    Path::new(path).starts_with(dir) && real.is_some_and(|(path, dir)| path.starts_with(dir))
}
