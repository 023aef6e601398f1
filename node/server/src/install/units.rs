//! The systemd units of a node, from the files of `deploy/systemd`, and their drop-ins.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use muster_agent::config::EngineChoice;

use super::STATE;
use super::tree::Tree;
use crate::Config;
use crate::self_report::on_this_host;

const UNITS: [(&str, &str); 3] = [
    ("muster.service", include_str!("../../../../deploy/systemd/muster.service")),
    ("muster-backup.service", include_str!("../../../../deploy/systemd/muster-backup.service")),
    ("muster-backup.timer", include_str!("../../../../deploy/systemd/muster-backup.timer")),
];
const FOR_DOCKER: &str = include_str!("../../../../deploy/systemd/docker.conf");
const FOR_SANDBOX: &str = include_str!("../../../../deploy/systemd/sandbox.conf");
const FOR_STATE_DISK: &str = include_str!("../../../../deploy/systemd/state-disk.conf");
const FOR_SLICE: &str = include_str!("../../../../deploy/systemd/slice.conf");

const SYSTEM: &str = "/etc/systemd/system";
pub(crate) const DROP_INS: &str = "/etc/systemd/system/muster.service.d";
const ENGINE_DROP_IN: &str = "/etc/systemd/system/muster.service.d/engine.conf";
const DATA_DROP_IN: &str = "/etc/systemd/system/muster.service.d/data.conf";
const BACKUP_DROP_INS: &str = "/etc/systemd/system/muster-backup.service.d";
const BACKUP_DROP_IN: &str = "/etc/systemd/system/muster-backup.service.d/node.conf";
const SLICE_DROP_INS: &str = "/etc/systemd/system/system.slice.d";
/// Its name sorts before those of the operator's drop-ins, which therefore override it.
pub(crate) const SLICE_DROP_IN: &str = "/etc/systemd/system/system.slice.d/10-muster.conf";
/// Where the Debian package has the program. It also has the units.
const PACKAGED: &str = "/usr/bin/muster-node";
/// Where programs from outside of `/usr` are copied, because the unit hides home folders and `/tmp`.
pub(super) const COPIES: &str = "/usr/local/bin";

/// With it, the node can keep sandboxes inside of its unit. Earlier releases of systemd warn about the key.
const SUBGROUP: &str = "DelegateSubgroup=node\n";
const SUBGROUP_SINCE: u32 = 254;

/// The data directory is private to the node's user, and root enters it only with this capability.
const TO_READ_CA_FILE: &str = "CapabilityBoundingSet=CAP_DAC_READ_SEARCH\n";

/// What `ProtectHome=` hides.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
/// What `PrivateTmp=` hides.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

pub(super) fn install(tree: &Tree, config: &Config) -> anyhow::Result<()> {
    let mut program = std::env::current_exe()?;
    if !program.starts_with("/usr") {
        for name in ["muster-node", "muster-adapter", "muster"] {
            let content = fs::read(program.with_file_name(name))
                .with_context(|| format!("{name} must be next to this binary"))?;
            tree.write(&format!("{COPIES}/{name}"), &content, 0o755)?;
        }
        program = Path::new(COPIES).join("muster-node");
    }
    let cli = format!("{} ", program.with_file_name("muster").display());
    for (name, unit) in UNITS {
        if program != Path::new(PACKAGED) || !tree.path("/lib/systemd/system").join(name).exists() {
            let unit = unit.replace("/usr/bin/muster ", &cli).replace(PACKAGED, &program.to_string_lossy());
            tree.write(&format!("{SYSTEM}/{name}"), unit.as_bytes(), 0o644)?;
        }
    }
    tree.write(SLICE_DROP_IN, FOR_SLICE.as_bytes(), 0o644)?;
    let mut for_backups = format!("[Service]\nEnvironment=MUSTER_URL={}\n", local_url(config));
    if config.http.cluster_tls {
        let file = quote(&crate::cluster_tls::ca_file(config))?;
        for_backups += &format!("Environment=\"MUSTER_CA_FILE={}\"\n", file.trim_matches('"'));
        for_backups += TO_READ_CA_FILE;
    }
    tree.write(BACKUP_DROP_IN, for_backups.as_bytes(), 0o644)?;
    let for_engine = match config.engine.kind {
        EngineChoice::Sandbox if tree.is_this_host() && systemd_release() >= Some(SUBGROUP_SINCE) => {
            &format!("{FOR_SANDBOX}{SUBGROUP}")
        }
        EngineChoice::Sandbox => FOR_SANDBOX,
        EngineChoice::Docker | EngineChoice::Both => FOR_DOCKER,
        EngineChoice::Process => "# The process engine needs no further rights.\n",
    };
    tree.write(ENGINE_DROP_IN, for_engine.as_bytes(), 0o644)?;
    let real = if tree.is_this_host() { config.data_dir.canonicalize().ok() } else { None };
    let mut dirs: Vec<&Path> = [&*config.data_dir].into_iter().chain(real.as_deref()).collect();
    dirs.dedup();
    let mut for_disks = String::new();
    if tree.is_this_host() && is_state_mounted() {
        for_disks += FOR_STATE_DISK;
    }
    if dirs != [Path::new(STATE).join("data")] {
        for_disks += for_data(&dirs, config.engine.kind)?.as_str();
    }
    if for_disks.is_empty() {
        tree.remove(DATA_DROP_IN)
    } else {
        tree.write(DATA_DROP_IN, for_disks.as_bytes(), 0o644)
    }
}

/// Removes what [`install`] wrote, except for the programs. Units and drop-ins of the operator stay.
pub(super) fn remove(tree: &Tree) -> anyhow::Result<()> {
    for (name, unit) in UNITS {
        let path = format!("{SYSTEM}/{name}");
        // The first line is a comment, and the same in all releases.
        if fs::read_to_string(tree.path(&path)).is_ok_and(|text| text.lines().next() == unit.lines().next()) {
            tree.remove(&path)?;
        }
        for target in ["multi-user", "timers"] {
            tree.remove(&format!("{SYSTEM}/{target}.target.wants/{name}"))?;
        }
    }
    [ENGINE_DROP_IN, DATA_DROP_IN, BACKUP_DROP_IN, SLICE_DROP_IN]
        .into_iter()
        .try_for_each(|file| tree.remove(file))?;
    for folder in [DROP_INS, BACKUP_DROP_INS, SLICE_DROP_INS] {
        let _has_other_files = fs::remove_dir(tree.path(folder));
    }
    Ok(())
}

/// The URL at which programs of this host reach the node.
pub(super) fn local_url(config: &Config) -> String {
    // Loopback is never sent through a proxy, and stays valid when the host's address changes.
    let local = on_this_host(config.http.listen);
    if config.http.cluster_tls {
        format!("https://{local}")
    } else if config.is_https() {
        // A public certificate names no loopback address.
        format!("https://{}", config.http_address())
    } else {
        format!("http://{local}")
    }
}

pub(crate) fn is_in_home(path: &Path) -> bool {
    HOMES.iter().any(|home| path.starts_with(home))
}

/// The paths of all `ReadWritePaths=` in the text of a unit.
pub(crate) fn writable_paths(unit: &str) -> Vec<PathBuf> {
    let lists = unit.lines().filter_map(|line| line.trim().strip_prefix("ReadWritePaths="));
    let words =
        lists.flat_map(|list| list.split('"').enumerate()).flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
    words
        .map(|word| word.trim_start_matches(['-', '+']).replace("%%", "%").into())
        .filter(|path: &PathBuf| path.is_absolute())
        .collect()
}

/// A path as one word of a unit.
///
/// # Errors
/// If systemd would refuse it, or if its releases read it differently.
pub(super) fn quote(path: &Path) -> anyhow::Result<String> {
    let is_plain = path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
    ensure!(is_plain, "{} must be an absolute path without `..`", path.display());
    let text = path.to_str().filter(|text| !text.contains(|c: char| c.is_control() || c == '"' || c == '\\'));
    let text = text.with_context(|| format!("{path:?} must have no `\"`, `\\` or control character"))?;
    let is_one_word = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-%".contains(c));
    let text = text.replace('%', "%%");
    Ok(if is_one_word { text } else { format!("\"{text}\"") })
}

/// From a line such as `systemd 252 (252.38-1~deb12u1)`.
fn systemd_release() -> Option<u32> {
    let output = Command::new("systemctl").arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1)?.parse().ok()
}

/// The same check as in [`FOR_STATE_DISK`].
fn is_state_mounted() -> bool {
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    String::from_utf8_lossy(&mounts).contains(&format!(" {STATE} "))
}

/// The drop-in for a data directory. `dirs` has its path, and its real path if that is another.
fn for_data(dirs: &[&Path], engine: EngineChoice) -> anyhow::Result<String> {
    let all = dirs.iter().map(|dir| quote(dir)).collect::<anyhow::Result<Vec<_>>>()?.join(" ");
    let mut text = format!(
        "# For `data_dir`. After changing that, run `muster-node install --keep-config`.\n\
         [Unit]\nRequiresMountsFor={all}\n\n[Service]\nReadWritePaths={all}\n"
    );
    for dir in dirs {
        // With sandboxes, the unit shows home directories. Otherwise nothing can be mounted below them unless they are a tmpfs.
        let is_hidden_home = is_in_home(dir) && engine != EngineChoice::Sandbox;
        if is_hidden_home {
            text += "ProtectHome=tmpfs\n";
        }
        if is_hidden_home || TEMPORARY.iter().any(|hidden| dir.starts_with(hidden)) {
            text += &format!("BindPaths={}\n", quote(dir)?);
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_directories_are_mounted_into_the_unit() {
        for (dir, engine, want) in [
            ("/srv/a", EngineChoice::Process, "ReadWritePaths=/srv/a\n"),
            ("/homes/a", EngineChoice::Process, "ReadWritePaths=/homes/a\n"),
            ("/srv/a b/9%", EngineChoice::Process, "ReadWritePaths=\"/srv/a b/9%%\"\n"),
            ("/home/a", EngineChoice::Sandbox, "ReadWritePaths=/home/a\n"),
            (
                "/home/a",
                EngineChoice::Docker,
                "ReadWritePaths=/home/a\nProtectHome=tmpfs\nBindPaths=/home/a\n",
            ),
            ("/var/tmp/a:b", EngineChoice::Sandbox, "\nBindPaths=\"/var/tmp/a:b\"\n"),
        ] {
            let text = for_data(&[Path::new(dir)], engine).unwrap();
            assert!(text.ends_with(want), "{text}");
        }
    }

    #[test]
    fn the_local_url_is_loopback_if_the_listener_and_its_certificate_allow_it() {
        for (listen, cluster_tls, want) in [
            ("0.0.0.0:8081", true, "https://127.0.0.1:8081"),
            ("[::]:8081", true, "https://[::1]:8081"),
            ("10.0.0.2:8081", true, "https://10.0.0.2:8081"),
            ("0.0.0.0:8081", false, "http://127.0.0.1:8081"),
        ] {
            let mut config = crate::install::default_config().unwrap();
            config.http.listen = listen.parse().unwrap();
            config.http.advertise = Some("10.0.0.1:8081".to_owned());
            config.http.cluster_tls = cluster_tls;
            assert_eq!(local_url(&config), want);
        }
    }

    /// From release 255, systemd takes `CAP_SETUID` from a unit with `User=` and a seccomp filter, unless it is ambient
    /// (systemd/systemd#30274).
    #[test]
    fn a_unit_that_needs_setuid_has_it_as_an_ambient_capability() {
        for (drop_in, needs_setuid) in [(FOR_SANDBOX, true), (FOR_DOCKER, false)] {
            for key in ["CapabilityBoundingSet=", "AmbientCapabilities="] {
                let lists = drop_in.lines().filter_map(|line| line.strip_prefix(key));
                let has_setuid = lists.flat_map(str::split_whitespace).any(|name| name == "CAP_SETUID");
                assert_eq!(has_setuid, needs_setuid, "{key} in {drop_in}");
            }
        }
    }

    #[test]
    fn every_path_is_refused_or_read_back_unchanged() {
        let pieces = ["a", " ", "%", "%%", "'", ":", "-", "#", "ü", "/b", "\"", "\\", "\n", "/../"];
        for (a, b, c) in
            pieces.iter().flat_map(|a| pieces.iter().flat_map(move |b| pieces.map(|c| (a, b, c))))
        {
            let dir = format!("/srv/{a}{b}{c}");
            let is_refused = ["\"", "\\", "\n", "/../"].iter().any(|piece| dir.contains(piece));
            let read = for_data(&[Path::new(&dir)], EngineChoice::Process).map(|text| writable_paths(&text));
            assert_eq!(read.ok(), (!is_refused).then(|| vec![PathBuf::from(&dir)]), "{dir:?}");
        }
    }
}
