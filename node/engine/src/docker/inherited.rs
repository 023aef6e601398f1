//! The settings that a container inherits from its image, which is not trusted.
//!
//! A container inherits the entry point, command, environment, working folder and user of its image. Docker would also
//! apply health checks, the stop signal, labels and volumes. [`container::body`](super::container::body) replaces
//! those.

use std::collections::{BTreeMap, BTreeSet};

use bollard::models::{ImageConfig, ImageInspect};

use crate::error::EngineError;

/// Bytes of all settings of an image, without the values of labels. Docker keeps a copy for each container and sends
/// most of it with each list. Images of known projects have less than 4 KiB.
const SETTINGS_BYTES_MAX: usize = 64 * 1024;
/// Environment variables of an image. Images of known projects have less than 50.
const VARIABLES_MAX: usize = 256;
/// Labels of an image. Each container has them too, without their values.
const LABELS_MAX: usize = 256;
/// Volumes that an image declares. Each becomes a file system in memory.
const VOLUMES_MAX: usize = 8;
/// Ports that an image declares. Docker sends them with each list.
const PORTS_MAX: usize = 256;
/// Volumes must not cover the file systems of the kernel.
const RESERVED: [&str; 3] = ["/proc", "/sys", "/dev"];

/// The settings of an image that matter for the creation of a container.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InheritedSettings {
    /// Whether the image names a user to run as.
    pub has_user: bool,
    /// The environment variables that the image sets.
    pub variables: BTreeMap<String, String>,
    pub labels: BTreeSet<String>,
    pub stop_signal: Option<String>,
    /// Folders that the program may write to: absolute paths without a trailing slash.
    pub volumes: BTreeSet<String>,
    /// In the same form. `None` for the root.
    working_dir: Option<String>,
}

impl InheritedSettings {
    pub(super) fn writable(&self) -> BTreeSet<&String> {
        self.volumes.iter().chain(&self.working_dir).collect()
    }

    /// Rejects an image whose settings are too large or unsafe.
    pub(super) fn read(image: &str, found: &ImageInspect) -> Result<InheritedSettings, EngineError> {
        let config = found.config.clone().unwrap_or_default();
        check(config).map_err(|problem| EngineError::BadImage { image: image.to_owned(), problem })
    }
}

/// The same checks for an image that Docker has not read.
pub(crate) fn check_image_settings(settings: &muster_image::image_archive::Settings) -> Result<(), String> {
    check(serde_json::from_value(serde_json::json!(settings)).map_err(|error| error.to_string())?).map(drop)
}

fn check(mut config: ImageConfig) -> Result<InheritedSettings, String> {
    let labels: BTreeSet<String> = config.labels.take().unwrap_or_default().into_keys().collect();
    let variables = config.env.as_ref().map_or(0, Vec::len);
    let declared = config.volumes.clone().unwrap_or_default();
    for (count, what, max) in [
        (variables, "environment variables", VARIABLES_MAX),
        (labels.len(), "labels", LABELS_MAX),
        (declared.len(), "volumes", VOLUMES_MAX),
        (config.exposed_ports.as_ref().map_or(0, Vec::len), "exposed ports", PORTS_MAX),
    ] {
        if count > max {
            return Err(format!("it has {count} {what}, and at most {max} are allowed"));
        }
    }
    let settings = serde_json::to_vec(&config).map_err(|error| error.to_string())?;
    let bytes = settings.len() + labels.iter().map(String::len).sum::<usize>();
    if bytes > SETTINGS_BYTES_MAX {
        return Err(format!("its settings have {bytes} bytes, and at most {SETTINGS_BYTES_MAX} are allowed"));
    }
    let variables = config.env.iter().flatten().filter_map(|variable| variable.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let volumes = declared.iter().map(|path| volume(path)).collect::<Result<_, _>>()?;
    let has_user = config.user.is_some_and(|user| !user.is_empty());
    let working_dir = config.working_dir.and_then(|path| volume(&path).ok());
    Ok(InheritedSettings {
        has_user,
        variables,
        labels,
        stop_signal: config.stop_signal,
        volumes,
        working_dir,
    })
}

/// The path of a volume in Docker's form. Docker only replaces a volume by a file system in memory if both have the
/// same path.
fn volume(declared: &str) -> Result<String, String> {
    let path = declared.trim_end_matches('/');
    let mut parts = path.split('/');
    let is_plain = parts.next() == Some("") && parts.clone().count() > 0;
    if !is_plain || parts.any(|part| matches!(part, "" | "." | "..")) || path.contains(char::is_control) {
        return Err(format!("its volume {declared:?} must be an absolute path, such as \"/data\""));
    }
    match RESERVED.into_iter().find(|folder| std::path::Path::new(path).starts_with(folder)) {
        Some(folder) => Err(format!("its volume {declared:?} must not be in {folder}")),
        None => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn volumes_must_be_plain_paths_outside_of_system_folders() {
        for (declared, path) in [
            ("/data", Some("/data")),
            ("/data/", Some("/data")),
            ("/var/lib/db", Some("/var/lib/db")),
            ("/tmp", Some("/tmp")),
            ("/process", Some("/process")),
            ("/", None),
            ("", None),
            ("data", None),
            ("/a/../b", None),
            ("/a/./b", None),
            ("/a//b", None),
            ("/a\nb", None),
            ("/etc/app", Some("/etc/app")),
            ("/proc/self", None),
            ("/dev/shm", None),
        ] {
            assert_eq!(volume(declared).ok().as_deref(), path, "{declared:?}");
        }
    }

    #[test]
    fn settings_are_limited() {
        let many = |count: usize| (0..count).map(|n| format!("/v{n}=")).collect::<Vec<_>>();
        let labels = |count: usize, value: &str| {
            (0..count).map(|n| (format!("l{n}"), value.to_owned())).collect::<HashMap<_, _>>()
        };
        let long = "x".repeat(SETTINGS_BYTES_MAX);
        for (config, problem) in [
            (ImageConfig { env: Some(many(VARIABLES_MAX)), ..Default::default() }, None),
            (ImageConfig { env: Some(many(VARIABLES_MAX + 1)), ..Default::default() }, Some("variables")),
            (ImageConfig { volumes: Some(many(VOLUMES_MAX)), ..Default::default() }, None),
            (ImageConfig { volumes: Some(many(VOLUMES_MAX + 1)), ..Default::default() }, Some("volumes")),
            // Tools store long lists in labels, whose values are removed.
            (ImageConfig { labels: Some(labels(LABELS_MAX, &long)), ..Default::default() }, None),
            (ImageConfig { labels: Some(labels(LABELS_MAX + 1, "")), ..Default::default() }, Some("labels")),
            (ImageConfig { env: Some(vec![format!("A={long}")]), ..Default::default() }, Some("bytes")),
            (ImageConfig { cmd: Some(vec![long.clone()]), ..Default::default() }, Some("bytes")),
            (ImageConfig { exposed_ports: Some(many(PORTS_MAX + 1)), ..Default::default() }, Some("ports")),
        ] {
            match (check(config), problem) {
                (Ok(_), None) => {}
                (Err(error), Some(problem)) => assert!(error.contains(problem), "{error}"),
                (checked, problem) => panic!("{checked:?} instead of {problem:?}"),
            }
        }
    }
}
