//! What a service mounts: data becomes a volume, and the files of the project lie over its image.

use std::path::Path;

use muster_core::volumes::is_database;
use serde_json::{Value, json};

use super::conversion::Converter;
use super::images::relative;
use super::refusals;
use super::service::Service;
use super::sharing::{Data, Source};
use crate::detect::tree::{Tree, is_committed, matches};
use crate::detect::usage::items;
use crate::detect::volumes::{CODE, DISPOSABLE};
use crate::function_file;
use crate::walk::{BUILD_DIR, IGNORE_FILE, Rules};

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
/// Of those, the ones that never have uploads.
const DEPENDENCIES: &str = r"/\.?(node_modules|vendor|bundle|v?env|next)/?$";
/// Each is a mount.
const ENTRIES_MAX: usize = 48;
/// A server keeps its data beside such files.
const SETTINGS: &str = r"(^|/)\.[^/]*$|\.(conf|cfg|ini|toml|ya?ml|json|xml|env)$";
const SETTINGS_MAX: usize = 16;
/// A source with such a name is meant to be a file.
const FILE: &str = r"\w\.\w{2,8}$|Caddyfile$";
/// A sandbox has its own.
const OF_SANDBOX: &str = r"\A/(etc/(localtime|timezone|resolv\.conf)|usr/share/zoneinfo/.*)\z";

impl<'d> Converter<'_, 'd> {
    pub(super) fn mount_all(&mut self) {
        let project = self.project;
        let mut data = Vec::new();
        for service in &project.services {
            let mut part = self.part(service).take();
            for mount in items(&service.keys["volumes"]) {
                let target = mount["target"].as_str().unwrap_or_default();
                let is_read_only = mount["read_only"] == true;
                let source = self.mount(service, mount, &mut part);
                if is_read_only && (source.is_some() || part["container"]["mounts"].get(target).is_some()) {
                    push(&mut part["container"]["read_only"], target.into());
                }
                data.extend(source.map(|source| Data { service, source, target, is_read_only }));
            }
            items(&service.keys["configs"]).for_each(|mount| self.config(service, mount, &mut part));
            if let Some(container) = part["container"].as_object_mut() {
                container.retain(|_, value| !value.is_null());
            }
            *self.part(service) = part;
            if service.is_built() {
                self.leave_out_data(service.context());
            }
        }
        self.add_volumes(&data);
    }

    pub(super) fn mount_text(&mut self, part: &mut Value, target: &str, label: &str, text: &str) {
        part["container"]["mounts"][target] = label.into();
        self.out.contents.insert(label.to_owned(), text.to_owned());
    }

    /// Adds the files of the project. Returns the source if it needs a volume.
    fn mount(&mut self, service: &Service<'d>, mount: &'d Value, part: &mut Value) -> Option<Source<'d>> {
        let source = mount["source"].as_str().unwrap_or_default();
        let target = mount["target"].as_str()?;
        let users = || {
            let all = self.project.services.iter();
            let mounts = all.flat_map(|user| items(&user.keys["volumes"]).map(move |mount| (user, mount)));
            mounts.filter(|(_, other)| !source.is_empty() && other["source"] == source)
        };
        let is_data =
            has_data(self.dir, service, mount) || users().any(|(user, it)| has_data(self.dir, user, it));
        match mount["type"].as_str() {
            Some("bind")
                if matches(OF_SANDBOX, source) || refusals::of_mount(mount, self.document).is_some() =>
            {
                None
            }
            Some("bind") if is_data => {
                self.out.data.insert(source.into());
                Some(Source::Bound(source))
            }
            Some("bind") => self.bind(service, mount, part),
            Some("tmpfs") => None,
            _ if source.is_empty() && is_data => Some(Source::Anonymous(service.name, target)),
            _ if is_data || !source.is_empty() && is_kept(target, users().count() > 1) => {
                Some(Source::Named(source))
            }
            // It keeps a directory of the image from being hidden.
            _ => {
                if service.binds().iter().any(|(_, outer)| Path::new(target).starts_with(outer)) {
                    part["container"]["mounts"][target] = target.into();
                }
                None
            }
        }
    }

    fn bind(&mut self, service: &Service<'d>, mount: &'d Value, part: &mut Value) -> Option<Source<'d>> {
        let source = mount["source"].as_str()?;
        let target = mount["target"].as_str()?;
        let path = Path::new(source);
        let shown = if path.starts_with(self.dir) { relative(self.dir, path) } else { source.to_owned() };
        if !path.exists() && !matches(FILE, source) {
            // Docker would create it. The server that had one outside of the project is not at hand.
            if !path.starts_with(self.dir) && mount["read_only"] == true {
                self.refuse(
                    service,
                    &format!("reads {source} of its host, which is not here: copy that into the project"),
                );
            }
            return (!matches(SYSTEM, target) && target != "/tmp").then_some(Source::Bound(source));
        }
        if !is_within(self.dir, source) {
            let why = if path.exists() {
                "is outside of the project, and so not uploaded: copy it in"
            } else {
                "does not exist"
            };
            self.refuse(service, &format!("mounts {shown}, which {why}"));
            return None;
        }
        let is_written = path.is_dir() && mount["read_only"] != true && is_for_writing(target);
        if is_written && let Some(files) = settings_in(path) {
            for file in files {
                part["container"]["mounts"][format!("{target}/{file}")] = format!("{shown}/{file}").into();
            }
            return Some(Source::Beside(source));
        }
        if self.is_shared_for_writing(source) {
            self.share_sources(service, mount, part);
            return Some(Source::Beside(source));
        }
        // A write would be undone at the next start, so it fails instead.
        if path.is_file()
            && mount["read_only"] != true
            && !matches(READ, target)
            && !matches(AUTHORED, target)
        {
            push(&mut part["container"]["read_only"], target.into());
            self.note(
                service,
                &format!("cannot write to {target}: if it must, move that file into a named volume"),
            );
        }
        if is_written {
            let text = format!(
                "gets {shown} at {target} anew with each start: mount a named volume on each directory there that it writes"
            );
            self.note(service, &text);
        }
        part["container"]["mounts"][target] = shown.into();
        None
    }

    /// Whether several services mount a directory, and one of them may write what another one reads.
    fn is_shared_for_writing(&self, source: &str) -> bool {
        let mounts = self
            .project
            .services
            .iter()
            .filter_map(|it| items(&it.keys["volumes"]).find(|mount| mount["source"] == source));
        let mounts: Vec<_> = mounts.collect();
        let may_write = |mount: &&Value| {
            mount["read_only"] != true && mount["target"].as_str().is_some_and(is_for_writing)
        };
        Path::new(source).is_dir() && mounts.len() > 1 && mounts.iter().any(may_write)
    }

    /// Lays each entry of a directory over a volume, which gets what the services add.
    fn share_sources(&mut self, service: &Service<'d>, mount: &Value, part: &mut Value) {
        let source = Path::new(mount["source"].as_str().unwrap_or_default());
        let target = mount["target"].as_str().unwrap_or_default().trim_end_matches('/');
        let mut rules = Rules::new(self.dir, IGNORE_FILE);
        let mut names = names_in(&source.to_string_lossy());
        names.retain(|name| {
            let path = source.join(name);
            let own = path.to_string_lossy();
            let is_taken =
                items(&service.keys["volumes"]).any(|other| other["target"] == format!("{target}/{name}"));
            let is_data = |user: &Service<'_>| {
                items(&user.keys["volumes"]).any(|it| it["source"] == *own && has_data(self.dir, user, it))
            };
            ![".git", BUILD_DIR, function_file::NAME].contains(&name.as_str())
                && (path.is_file() || has_files(&own))
                && is_within(self.dir, &own)
                && !is_taken
                && !self.project.services.iter().any(is_data)
                && !rules.matched(&path, path.is_dir()).is_ignore()
        });
        if names.len() > ENTRIES_MAX {
            let why = format!(
                "shares {target} with another service, which has more than {ENTRIES_MAX} entries: mount it with `:ro`"
            );
            return self.refuse(service, &why);
        }
        for name in names {
            let place = format!("{target}/{name}");
            if mount["read_only"] == true || is_database(&place) {
                push(&mut part["container"]["read_only"], place.as_str().into());
            }
            part["container"]["mounts"][place] = relative(self.dir, &source.join(name)).into();
        }
        let text = format!(
            "shares only what it adds to {target} itself, or to an empty directory there: mount a named volume on others that it writes"
        );
        self.note(service, &text);
    }

    fn config(&mut self, service: &Service<'d>, mount: &Value, part: &mut Value) {
        let Some((name, target)) = mount["source"].as_str().zip(mount["target"].as_str()) else { return };
        let config = &self.document["configs"][name];
        if let Some(path) = config["file"].as_str().filter(|path| is_within(self.dir, path)) {
            part["container"]["mounts"][target] = relative(self.dir, path.as_ref()).into();
        } else if let Some(text) = config["content"].as_str() {
            self.mount_text(part, target, &format!("config:{name}"), text);
        } else {
            self.refuse(
                service,
                &format!("has the config `{name}`, which is neither a file of the project nor has a content"),
            );
        }
    }

    /// Keeps the data of all services out of a build, through the `.dockerignore` of its context.
    fn leave_out_data(&mut self, context: &Path) {
        let file = context.join(".dockerignore");
        let earlier = std::fs::read_to_string(&file).unwrap_or_default();
        let mut text = earlier.clone();
        for service in &self.project.services {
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
}

/// Whether a named volume that has no data of its own user is one all the same. Services share what one has built, or a socket.
fn is_kept(target: &str, is_shared: bool) -> bool {
    if is_shared {
        !matches("/(node_modules|vendor)$", target)
    } else {
        !matches(SYSTEM, target) && !matches(DEPENDENCIES, target)
    }
}

fn is_for_writing(target: &str) -> bool {
    !matches(READ, target) && !target.contains("initdb.d")
}

/// Adds an item to a list, which may not exist yet, unless it has it.
pub(super) fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) if items.contains(&item) => {}
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

/// The files of a directory that has only a few settings.
fn settings_in(directory: &Path) -> Option<Vec<String>> {
    let tree = Tree::read(directory).ok()?;
    let files = tree.paths(".");
    let is_such = files.len() <= SETTINGS_MAX && files.iter().all(|file| matches(SETTINGS, file));
    is_such.then(|| files.into_iter().map(str::to_owned).collect())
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
pub(super) fn has_files(source: &str) -> bool {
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
