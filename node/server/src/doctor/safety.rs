//! What works, but is unsafe in production.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use muster_agent::config::EngineChoice;
use muster_engine::CgroupLimits;
use nix::sys::stat::{major, minor};

use super::disk::nearest_existing;
use super::{NodeState, Origin, Outcome, Subject};
use crate::{Config, cluster_tls};

const BACKUP_TIMER: &str = "/etc/systemd/system/timers.target.wants/muster-backup.timer";

pub(crate) fn is_readable_by_all(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o004 != 0)
}

pub(super) fn check(subject: &Subject) -> Vec<Outcome> {
    let config = &subject.config;
    let mut outcomes = Vec::new();
    let is_exposed = !config.http.listen.ip().is_loopback();
    if let Some(pin) = cluster_tls::pin(config)
        && config.http.cluster_tls
    {
        outcomes
            .push(Outcome::Passed(format!("clients trust the cluster with `muster login URL --pin {pin}`")));
    }
    if is_exposed && !config.is_https() {
        outcomes.push(Outcome::warning(
            "API keys cross the network in plain HTTP",
            "Set `http.cluster_tls = true`, or see docs/operations/proxy-and-tls.md",
        ));
    }
    for file in secret_files(config).into_iter().filter(|file| is_readable_by_all(file)) {
        let problem = format!("the mode of {} lets every user read it", file.display());
        outcomes.push(Outcome::warning(problem, "Run `chmod o-r` on it"));
    }
    if let Some(bootstrap) = config.bootstrap.as_ref().filter(|bootstrap| bootstrap.root_key_file.exists()) {
        let problem = format!("the admin key is still in {}", bootstrap.root_key_file.display());
        outcomes.push(Outcome::warning(problem, "Move it to a safe place off this host"));
    }
    outcomes
}

/// The age of a node's backups is among the cluster's problems.
pub(super) fn check_backups(subject: &Subject, state: NodeState) -> Vec<Outcome> {
    let Subject { config, origin, .. } = subject;
    let outcome = match &config.backup {
        Some(_) if state.has_reported() => return Vec::new(),
        Some(settings) => Outcome::Skipped(format!(
            "only the running node checks its daily backups in {}",
            settings.dir.display()
        )),
        None if *origin == Origin::Installed && Path::new(BACKUP_TIMER).is_symlink() => Outcome::Skipped(
            "muster-backup.timer is enabled: `systemctl status muster-backup` shows whether it succeeds"
                .into(),
        ),
        None => Outcome::warning(
            "this node takes no daily backups",
            "Add `[backup]` with `dir = \"/var/lib/muster/backups\"` to the configuration",
        ),
    };
    vec![outcome]
}

/// Whether instances can take the memory or the disk from the node.
pub(super) fn check_host(subject: &Subject) -> Vec<Outcome> {
    let config = &subject.config;
    let mut outcomes = Vec::new();
    // The cgroup of this process says nothing about that of the unit, or of Docker's containers.
    let is_confined = subject.origin != Origin::Installed && config.engine.kind != EngineChoice::Docker;
    let limits = if is_confined { muster_engine::cgroup_limits() } else { CgroupLimits::default() };
    if let Some(problem) = muster_agent::host::missing_reserve(config.capacity, &limits) {
        outcomes.push(Outcome::warning(problem, "Remove the setting, so that the node keeps a reserve"));
    }
    if config.engine.kind == EngineChoice::Sandbox
        && config.engine.disk_max_mb > 0
        && let Ok(data) = nearest_existing(&config.data_dir).metadata()
        && let Ok(device) =
            fs::canonicalize(format!("/sys/dev/block/{}:{}", major(data.dev()), minor(data.dev())))
    {
        let cost_models = fs::read_to_string("/sys/fs/cgroup/io.cost.qos").unwrap_or_default();
        outcomes.extend(disks_without_weights(&device, &cost_models).into_iter().map(|disk| {
            Outcome::warning(
                format!("the disk {disk} ignores I/O weights, so a function with `disk_mb` can delay the node's syncs"),
                format!("Write `bfq` to /sys/block/{disk}/queue/scheduler in a udev rule, or set `engine.disk_max_mb = 0`"),
            )
        }));
    }
    outcomes
}

/// The disks below a device that have neither BFQ nor a cost model. `device` is its directory in `/sys`.
fn disks_without_weights(device: &Path, cost_models: &str) -> Vec<String> {
    let disk = match device.parent() {
        Some(parent) if device.join("partition").exists() => parent,
        _ => device,
    };
    let below = fs::read_dir(disk.join("slaves")).into_iter().flatten().flatten();
    let below: Vec<_> = below.filter_map(|entry| entry.path().canonicalize().ok()).collect();
    if !below.is_empty() {
        return below.iter().flat_map(|device| disks_without_weights(device, cost_models)).collect();
    }
    let read = |name| fs::read_to_string(disk.join(name)).unwrap_or_default();
    let enabled = format!("{} enable=1", read("dev").trim());
    let has_weights = read("queue/scheduler").contains("[bfq]")
        || cost_models.lines().any(|line| line.starts_with(&enabled));
    if has_weights {
        Vec::new()
    } else {
        disk.file_name().map(|name| name.display().to_string()).into_iter().collect()
    }
}

fn secret_files(config: &Config) -> Vec<&Path> {
    let files = [
        config.peer.secret_file.as_ref(),
        config.secrets.key_file.as_ref(),
        config.engine.registry_auth_file.as_ref(),
        config.http.tls.as_ref().map(|tls| &tls.key_file),
        config.bootstrap.as_ref().map(|bootstrap| &bootstrap.root_key_file),
        config.join.as_ref().and_then(|join| join.token_file.as_ref()),
        config.acme.as_ref().and_then(|acme| acme.eab_hmac_key_file.as_ref()),
    ];
    let registries = config.engine.registries.iter().map(|registry| registry.auth_file.as_ref());
    let providers = config.oidc.iter().map(|provider| provider.client_secret_file.as_ref());
    files.into_iter().chain(registries).chain(providers).flatten().map(|file| file.as_path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_need_bfq_or_a_cost_model_on_each_disk() {
        let sys = tempfile::tempdir().unwrap();
        let at = |path: &str| sys.path().join(path);
        for (file, text) in [
            ("sda/queue/scheduler", "none [mq-deadline] bfq\n"),
            ("sda/dev", "8:0\n"),
            ("sda/sda1/partition", "1\n"),
            ("sdb/queue/scheduler", "none mq-deadline [bfq]\n"),
        ] {
            fs::create_dir_all(at(file).parent().unwrap()).and_then(|()| fs::write(at(file), text)).unwrap();
        }
        fs::create_dir_all(at("md0/slaves")).unwrap();
        for (target, link) in [("sda/sda1", "md0/slaves/sda1"), ("sdb", "md0/slaves/sdb")] {
            std::os::unix::fs::symlink(at(target), at(link)).unwrap();
        }
        for (device, cost_models, want) in [
            ("sda/sda1", "", &["sda"][..]),
            ("sda/sda1", "8:0 enable=0 ctrl=auto", &["sda"]),
            ("sda/sda1", "8:0 enable=1 ctrl=auto", &[]),
            ("sdb", "", &[]),
            ("md0", "", &["sda"]),
        ] {
            assert_eq!(disks_without_weights(&at(device), cost_models), want, "{device} {cost_models}");
        }
    }
}
