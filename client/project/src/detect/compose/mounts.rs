//! What a service mounts: data becomes a volume, and configuration is copied into its image.

use std::path::{Path, PathBuf};

use muster_api::VolumeSpec;
use muster_core::volumes::is_database;
use serde_json::Value;

use super::conversion::{Converter, Part};
use super::images::{GENERATED, relative};
use super::service::{Role, Service};
use crate::detect::shell::quote;
use crate::detect::tree::{Tree, is_committed, matches};
use crate::detect::usage::items;
use crate::detect::volumes::{CODE, DISPOSABLE};
use crate::image::dockerignore::{self, Dockerignore};
use crate::image::volume_name;
use crate::volumes::{add, covers};

/// A bound directory with such a name or target has data, even if it is not empty.
const DATA: &str = r"(?i)(^|[/_.-])(\w*data|media|storage|uploads|instance|volumes)(/|$)";
/// The files by which database servers recognize their directories.
const OF_DATABASE: &str = r"(^|/)(PG_VERSION|ibdata1|WiredTiger|[^/]+\.(rdb|aof|db3?|sqlite3?))$";
/// Files that people write, and apps only read.
const AUTHORED: &str = r"\.([cm]?[jt]sx?|py|rb|php|go|rs|java|kt|cs|exs?|vue|svelte|html|ejs|hbs|j2|s?css|sh|sql|conf|cnf|cfg|ini|toml|ya?ml|template)$";
/// Where images read their configuration and their pages.
const READ: &str = r"^/(usr/local/)?etc/|^/usr/share/";
/// Devices and sockets.
const SYSTEM: &str = r"^/(dev|proc|sys|(var/)?run)(/|$)";
/// A volume here would hide what later builds install.
const INSTALLED: &str = r"/\.?(node_modules|vendor|bundle|v?env|next|static|staticfiles|assets)/?$";
const UNSAVED: &str =
    "What it writes there ends with each instance: to keep a directory, mount a named volume on it";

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
            } else if config["content"].as_str().is_some_and(|text| self.passwords.is_password("", text)) {
                self.out.refusals.push(format!(
                    "the config `{name}` has a password, which would be written into the project and an image\n  \
                     pass the password in a variable, or the file in `secrets`"
                ));
                continue;
            } else if let Some(text) = config["content"].as_str()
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
        let count = part.volumes.len();
        self.place(mount, &mut part.volumes);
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
        // An import replaces all files, so it is only for a new volume.
        if let Some(new) = part.volumes.get(count).filter(|new| new.path == target)
            && mount["type"] == "bind"
            && has_files(source)
        {
            let suffix =
                if service.role == Role::Accessory { format!("-{}", service.key()) } else { String::new() };
            let command =
                format!("muster volume import {}{suffix}/{} {}", self.name, new.name, quote(source));
            self.note(
                service,
                &format!("gets a new volume at `{target}`, without the data on this machine\n  to upload it, stop Compose and run: {command}"),
            );
        }
    }

    /// A volume is named after Compose's volume, or else its path. So its data follows it, whatever the order of the mounts.
    fn place(&self, mount: &Value, volumes: &mut Vec<VolumeSpec>) {
        let target = mount["target"].as_str().unwrap_or_default();
        let named = mount["source"].as_str().filter(|name| mount["type"] == "volume" && !name.is_empty());
        let label = named.unwrap_or(target);
        let is_mounted_at = |path: &str| {
            let mut all = self.stack.services.iter().flat_map(|service| items(&service.keys["volumes"]));
            all.any(|other| other["target"] == path && other["source"] == mount["source"])
        };
        let own = volume_name(label, |_| false);
        if let Some(moved) =
            volumes.iter_mut().find(|it| named.is_some() && it.name == own && !is_mounted_at(&it.path))
        {
            return target.clone_into(&mut moved.path);
        }
        let name = volume_name(label, |name| volumes.iter().any(|other| other.name == name));
        let count = volumes.len();
        add(volumes, target);
        if let Some(new) = volumes.get_mut(count) {
            new.name = name;
        }
    }

    /// Keeps the data of all services out of a build, through the `.dockerignore` of its context.
    pub(super) fn leave_out_data(&mut self, context: &Path) {
        let file = context.join(".dockerignore");
        let earlier = std::fs::read_to_string(&file).unwrap_or_default();
        let mut text = earlier.clone();
        for service in &self.stack.services {
            for mount in items(&service.keys["volumes"]).filter(|mount| mount["type"] == "bind") {
                let source = mount["source"].as_str().unwrap_or_default();
                let path = relative(context, Path::new(source));
                let is_listed = matches(&format!(r"^!?(\.?/)?{}[/*]*\s*$", regex_lite::escape(&path)), &text);
                if is_listed
                    || path.starts_with("..")
                    || !has_files(source)
                    || !has_data(self.dir, service, mount)
                {
                    continue;
                }
                // Committed files are what a new volume should begin with.
                if !has_committed(Path::new(source)) || has(Path::new(source), OF_DATABASE) {
                    // A Dockerfile may need the directory itself.
                    let inside = if names_in(source).is_empty() { "" } else { "/*" };
                    let line_end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
                    text += &format!("{line_end}{path}{inside}\n");
                }
            }
        }
        if text != earlier && context.starts_with(self.dir) {
            self.out.files.insert(relative(self.dir, &file), text);
        }
    }

    /// Compose mounts a file whatever `.dockerignore` says, but `COPY` skips it without a word.
    pub(super) fn warn_of_ignored(&mut self, service: &Service<'_>, context: &Path, copies: &[Copied<'_>]) {
        let rules = Dockerignore::read(&context.join(dockerignore::NAME));
        let mut files = Vec::new();
        // The rules in a mounted directory are meant for its files.
        for copy in copies.iter().filter(|copy| copy.source != context) {
            if !copy.source.is_dir() {
                files.push(copy.source.clone());
            } else if let Ok(tree) = Tree::read(&copy.source) {
                files.extend(tree.paths(".").into_iter().map(|path| copy.source.join(path)));
            }
        }
        for other in &self.stack.services {
            for mount in items(&other.keys["volumes"]).filter(|mount| has_data(self.dir, other, mount)) {
                if let Some(data) = mount["source"].as_str().filter(|_| mount["type"] == "bind") {
                    files.retain(|file| !file.starts_with(data));
                }
            }
        }
        if let Some(path) =
            files.iter().map(|file| relative(context, file)).find(|path| rules.excludes(Path::new(path)))
        {
            let file = relative(self.dir, &context.join(".dockerignore"));
            self.note(
                service,
                &format!("does not get the mounted files that {file} lists, such as `{path}`\n  to include one, end that file with a line such as: !{path}"),
            );
        }
    }

    /// An image that is built has the project's files already, and mounts them only for development.
    fn copy(&mut self, service: &Service<'d>, mount: &'d Value, source: PathBuf) -> Option<Copied<'d>> {
        let target = mount["target"].as_str()?;
        let is_written = source.is_dir()
            && mount["read_only"] != true
            && !matches(READ, target)
            && !target.contains("initdb.d");
        if service.is_built() {
            let unsaved = if is_written { format!(". {UNSAVED}") } else { String::new() };
            self.note(service, &format!("has only what its Dockerfile puts at `{target}`{unsaved}"));
            return None;
        }
        if is_written {
            self.note(service, &format!("gets a copy of the files at `{target}`. {UNSAVED}"));
        }
        // A mount hides the image's own files, but `COPY` cannot remove them.
        if target.trim_end_matches('/') == "/etc/nginx/conf.d" && !source.join("default.conf").exists() {
            let empty = relative(self.dir, &source.join("default.conf"));
            self.note(
                service,
                &format!("keeps the image's default.conf, whose welcome page may answer in place of your site\n  to replace it, create an empty {empty}"),
            );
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
    if matches(SYSTEM, target)
        || mount["read_only"] == true
        || !matches(r"\A/.", target)
        || target.contains("initdb.d")
    {
        return false;
    }
    if mount["type"] == "volume" && !source.is_empty() {
        return !service.is_built() || !matches(INSTALLED, target);
    }
    let last_name = target.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    if target == "/tmp" || service.is_built() && matches(DISPOSABLE, last_name) {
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
    if dir.starts_with(path) || service.context().starts_with(path) {
        return false;
    }
    // A directory of the server on which the project used to run.
    let Ok(own) = path.strip_prefix(dir) else { return true };
    let names = names_in(source);
    let declared = format!(r#"(?i)^\s*VOLUME\b.*[\s"]{}/?("|\s|$)"#, regex_lite::escape(target));
    if target.starts_with("/var/lib/") || names.iter().all(|name| name.starts_with('.')) {
        return true;
    }
    if names.iter().any(|name| matches(CODE, name)) {
        return matches(r"(?i)^(uploads?|media)$", last_name)
            && !names.iter().any(|name| matches(r"^(__init__|index)\.", name));
    }
    matches(DATA, &own.to_string_lossy())
        || matches(DATA, last_name)
        || service.is_built() && matches(&declared, &service.dockerfile_text())
        || has(path, OF_DATABASE) && !has(path, CODE)
        || !matches(READ, target) && !has(path, AUTHORED) && !has_committed(path)
}

fn has(directory: &Path, pattern: &str) -> bool {
    Tree::read(directory).is_ok_and(|tree| !tree.paths(pattern).is_empty())
}

/// Whether Git tracks a file in it that is not hidden.
fn has_committed(directory: &Path) -> bool {
    is_committed(directory, Path::new(":(glob)**/[!.]*"))
}

/// Hidden files such as `.gitkeep` do not count. A database's directory often cannot be read.
fn has_files(source: &str) -> bool {
    let is_closed = Path::new(source).exists() && std::fs::read_dir(source).is_err();
    is_closed || names_in(source).iter().any(|name| !name.starts_with('.'))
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
