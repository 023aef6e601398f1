//! Turns the `VOLUME` paths of an image into volumes.

use std::path::{Path, PathBuf};

use muster_api::{ImageFacts, Stack, VolumeSpec};
use muster_core::volumes::{MOUNTS_MAX, is_database};

use crate::detect::matches;
use crate::terminal::note;

/// Images name these paths so that they can be written. As volumes, they would only limit the function to one instance.
const SCRATCH: &str = r"\A(/var)?/(tmp|run|cache|log)(/|\z)|/node_modules\z";
/// Leaves room for a number within the 64 characters of a name.
const NAME_MAX: usize = 60;

/// Adds the image's volumes that `volumes` lacks, and says what is kept and what is lost. Those among `deployed`, which the function
/// has at present, stay as they are. `obstacle` says why it gets no others.
pub fn add_volumes(
    function: &str,
    facts: &ImageFacts,
    volumes: &mut Vec<VolumeSpec>,
    deployed: &[VolumeSpec],
    obstacle: Option<&str>,
) {
    for message in add(facts, volumes, deployed, obstacle) {
        note(&format!("`{function}`: {message}"));
    }
}

/// Puts the key of an accessory, or `.`, before the names of its image's volumes if others could have the same. `known` stay.
pub fn keep_apart(key: &str, stack: Option<&Stack>, volumes: &mut [VolumeSpec], known: &[&VolumeSpec]) {
    if stack.is_some_and(|stack| stack.volumes_of.is_some()) {
        for volume in volumes.iter_mut().filter(|volume| known.iter().all(|it| it.name != volume.name)) {
            volume.name = name_for(&format!("of-{key}-{}", volume.path), |_| false);
        }
    }
}

/// Returns the messages.
fn add(
    facts: &ImageFacts,
    volumes: &mut Vec<VolumeSpec>,
    deployed: &[VolumeSpec],
    obstacle: Option<&str>,
) -> Vec<String> {
    let place =
        |volume: &VolumeSpec| -> PathBuf { Path::new("/").join(&facts.working_dir).join(&volume.path) };
    let listed = volumes.len();
    for old in deployed.iter().filter(|old| !matches(SCRATCH, &old.path)) {
        let clashes = |other: &VolumeSpec| {
            other.name == old.name
                || place(other).starts_with(place(old))
                || place(old).starts_with(place(other))
        };
        if facts.volumes.iter().any(|path| place(old).starts_with(path)) && !volumes.iter().any(clashes) {
            volumes.push(old.clone());
        }
    }
    let mut messages = Vec::new();
    for path in &facts.volumes {
        if volumes.iter().any(|volume| Path::new(path).starts_with(place(volume))) {
            continue;
        }
        if matches(SCRATCH, path) {
            messages
                .push(format!("the image's VOLUME {path} is scratch space, unless you list it in `volumes`"));
            continue;
        }
        let why = if volumes.iter().any(|volume| place(volume).starts_with(path)) {
            Some("only a part of it is a volume")
        } else if volumes.len() >= MOUNTS_MAX || is_database(path) {
            Some("it cannot be another volume")
        } else {
            obstacle
        };
        if let Some(why) = why {
            messages.push(format!("the image's VOLUME {path} gets no volume: {why}"));
            continue;
        }
        let name = name_for(path, |name| volumes.iter().chain(deployed).any(|other| other.name == name));
        messages.push(format!(
            "the volume `{name}` keeps the image's VOLUME {path}; `volumes = []` turns that off"
        ));
        volumes.push(VolumeSpec { name, path: path.clone(), ..VolumeSpec::default() });
    }
    // Another order would be another version.
    volumes[listed..].sort_by(|one, other| one.path.cmp(&other.path));
    messages
}

/// From the whole path, so that a volume has the same name in each environment, whatever other volumes the image has.
pub(crate) fn name_for(path: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let words: Vec<_> =
        path.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
    let stem = if words.is_empty() { "data".to_owned() } else { format!("{:.NAME_MAX$}", words.join("-")) };
    let mut name = stem.clone();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{stem}-{number}");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `NAME=PATH`, separated by spaces.
    fn volumes(text: &str) -> Vec<VolumeSpec> {
        let volume = |(name, path): (&str, &str)| VolumeSpec {
            name: name.to_owned(),
            path: path.to_owned(),
            ..VolumeSpec::default()
        };
        text.split(' ').filter_map(|pair| pair.split_once('=')).map(volume).collect()
    }

    #[test]
    fn each_declared_path_is_kept_or_named() {
        for (declared, listed, deployed, obstacle, wanted, said) in [
            ("/data", "", "", None, "data=/data", "keeps the image's VOLUME /data"),
            (
                "/var/lib/a/data /data /data/b",
                "",
                "",
                None,
                "data=/data var-lib-a-data=/var/lib/a/data",
                "keeps",
            ),
            ("/data/a", "own=/data", "", None, "own=/data", ""),
            ("/app/db", "own=./db", "", None, "own=./db", ""),
            ("/data", "data=/other", "", None, "data=/other data-2=/data", "keeps"),
            // The files of an earlier volume belong to another path.
            ("/data", "", "data=/other", None, "data-2=/data", "keeps"),
            ("/data", "", "old=/data", None, "old=/data", ""),
            ("/a /data", "", "old=/data", Some("why"), "old=/data", "VOLUME /a gets no volume: why"),
            ("/pg", "", "old=/pg/data", None, "old=/pg/data", "only a part"),
            ("/data", "new=/data", "old=/data", None, "new=/data", ""),
            ("/tmp /var/log/a /run", "", "", None, "", "/var/log/a is scratch space"),
            ("/tmpdata /a.db", "", "", None, "tmpdata=/tmpdata", "/a.db gets no volume"),
        ] {
            let paths: Vec<_> = declared.split(' ').map(str::to_owned).collect();
            let facts = ImageFacts::new(&[], &paths, "/app");
            let mut first = volumes(listed);
            let messages = add(&facts, &mut first, &volumes(deployed), obstacle).join("\n");
            assert_eq!(first, volumes(wanted), "{declared}");
            assert!(
                messages.contains(said) && messages.is_empty() == said.is_empty(),
                "{declared}: {messages}"
            );

            let mut second = volumes(listed);
            add(&facts, &mut second, &first, obstacle);
            assert_eq!(second, first, "the next deployment of {declared}");
        }
    }
}
