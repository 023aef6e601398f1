//! Finds and reads the files of a directory. It needs no cluster.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::api::Plan;

use super::account_file::AccountFile;
use super::steps::Kind;
use crate::connect::{self, Connector};
use crate::failure::Failure;
use crate::project::{self, IGNORE_FILE, Rules};
use crate::{file, function_file, plans};

/// Links may form a cycle.
const DEPTH_MAX: usize = 16;
/// The top-level keys by which the kind of a file is recognized, in this order.
const KEYS: [(Kind, &[&str]); 4] = [
    (Kind::Function, &["image", "command"]),
    (Kind::Plan, &["model", "currency", "prices"]),
    (Kind::Account, &["role", "plan", "limits", "grants"]),
    (Kind::Connector, &["from", "to"]),
];

pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Not empty.
    pub(super) resources: Vec<Resource>,
}

pub(super) struct Resource {
    pub(super) name: String,
    pub(super) file: PathBuf,
    pub(super) content: Content,
}

pub(super) enum Content {
    /// A function file without code.
    Function(Box<function_file::FunctionFile>),
    /// The absolute path of a directory with a `function.toml`, and that file.
    Project(PathBuf, Box<function_file::FunctionFile>),
    Connector(Box<Connector>),
    Plan(Box<Plan>),
    Account(Box<AccountFile>),
}

impl Resource {
    pub(super) fn kind(&self) -> Kind {
        match self.content {
            Content::Function(_) | Content::Project(..) => Kind::Function,
            Content::Connector(_) => Kind::Connector,
            Content::Plan(_) => Kind::Plan,
            Content::Account(_) => Kind::Account,
        }
    }
}

impl Directory {
    /// # Errors
    /// The mistakes of all files together.
    pub(super) fn read(path: &Path) -> Result<Directory, Failure> {
        project::folder(path)?;
        let mut files = Vec::new();
        find(path, &mut Rules::new(path, IGNORE_FILE), 0, &mut files)?;
        let mut resources = Vec::new();
        let mut mistakes = Vec::new();
        let mut known = BTreeMap::new();
        for file in files {
            match read(&file) {
                Ok(Some((name, content))) => resources.push(Resource { name, file, content }),
                Ok(None) => {}
                Err(mistake) => mistakes.push(mistake.to_string()),
            }
        }
        for resource @ Resource { name, file, .. } in &resources {
            if let Some(other) = known.insert((resource.kind().namespace(), name), file) {
                mistakes.push(format!("{} and {} both describe `{name}`", other.display(), file.display()));
            }
        }
        if !mistakes.is_empty() {
            return Err(Failure::Usage(format!("{}\nnothing was changed", mistakes.join("\n"))));
        }
        if resources.is_empty() {
            let path = path.display();
            return Err(Failure::Usage(format!(
                "{path} has no function, plan or account file: nothing was changed"
            )));
        }
        Ok(Directory { path: path.to_owned(), resources })
    }

    /// Whether a function is an environment of one of its files, which `muster up` deploys.
    pub(super) fn declares_environment(&self, function: &str) -> bool {
        self.resources.iter().any(|resource| match &resource.content {
            Content::Function(file) | Content::Project(_, file) => file.environment_named(function).is_some(),
            _ => false,
        })
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.resources.iter().any(|resource| resource.kind() == kind)
    }
}

/// The file that makes a directory one function. Its other files are that function's code.
pub(super) fn own_file(dir: &Path) -> Option<PathBuf> {
    [function_file::NAME, connect::FILE]
        .iter()
        .map(|name| dir.join(name))
        .find(|file| file.symlink_metadata().is_ok())
}

fn find(dir: &Path, rules: &mut Rules, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), Failure> {
    if let Some(file) = own_file(dir) {
        files.push(file);
        return Ok(());
    }
    let cannot =
        |why: &dyn std::fmt::Display| Failure::Usage(format!("cannot read {}: {why}", dir.display()));
    if depth > DEPTH_MAX {
        return Err(cannot(&format!("it is more than {DEPTH_MAX} directories deep")));
    }
    let entries = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.map_err(|why| cannot(&why))?;
    paths.sort();
    for path in paths {
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if is_hidden || rules.matched(&path, path.is_dir()).is_ignore() {
            continue;
        }
        // A broken link may have led to a function, which `--prune` would delete.
        let found = fs::metadata(&path).map_err(|why| cannot(&format!("{}: {why}", path.display())))?;
        if found.is_dir() {
            find(&path, rules, depth + 1, files)?;
        } else if has_extension(&path, "toml") || has_extension(&path, "json") {
            files.push(path);
        }
    }
    Ok(())
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case(wanted))
}

/// `None` for a JSON file of another program.
fn read(path: &Path) -> Result<Option<(String, Content)>, Failure> {
    let dir = path.parent().unwrap_or(path);
    let kind = match path.file_name().and_then(OsStr::to_str) {
        Some(function_file::NAME) => {
            let file = Box::new(function_file::read(path, false)?);
            return Ok(Some((file.name.clone(), Content::Project(project::folder(dir)?, file))));
        }
        Some(connect::FILE) => Some(Kind::Connector),
        _ if has_extension(path, "json") => file::read(path, kind_of_json)?,
        _ => Some(file::read(path, |text| kind_of_toml(text, dir))?),
    };
    let Some(kind) = kind else { return Ok(None) };
    Ok(Some(match kind {
        Kind::Function => {
            let function = function_file::read(path, false)?;
            (function.name.clone(), Content::Function(Box::new(function)))
        }
        Kind::Connector => {
            let connector = Connector::read(path)?;
            (connector.name().to_owned(), Content::Connector(Box::new(connector)))
        }
        Kind::Plan => {
            file::read(path, plans::parse).map(|(name, plan)| (name, Content::Plan(Box::new(plan))))?
        }
        Kind::Account => {
            let account = file::read(path, AccountFile::parse)?;
            (account.name.clone(), Content::Account(Box::new(account)))
        }
    }))
}

fn kind_of_toml(text: &str, dir: &Path) -> Result<Kind, String> {
    let table: toml::Table = text.parse().map_err(|error| format!(": {error}"))?;
    let by_keys = KEYS.iter().find(|(_, keys)| keys.iter().any(|key| table.contains_key(*key)));
    let by_directory = || KEYS.iter().find(|(kind, _)| dir.ends_with(format!("{kind}s")));
    by_keys.or_else(by_directory).map(|(kind, _)| *kind).ok_or_else(|| {
        format!(
            ": a function needs `image` or `command`, a plan `model`, an account `role`, and a connector `from`. To skip \
             the file, list it in {IGNORE_FILE}"
        )
    })
}

fn kind_of_json(text: &str) -> Result<Option<Kind>, String> {
    let json: serde_json::Value = serde_json::from_str(text).map_err(|error| format!(": {error}"))?;
    Ok(["name", "image", "command"].iter().any(|key| json.get(key).is_some()).then_some(Kind::Function))
}
