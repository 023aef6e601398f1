//! What the node's process gets from whoever starts it: limits, proxy variables, and the paths that its unit allows.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use muster_agent::config::EngineChoice;
use nix::unistd::User;

use super::{Origin, Outcome, Subject};
use crate::install::units::{self, DROP_INS, SLICE_DROP_IN};
use crate::install::{STATE, USER};
use crate::open_files::OpenFiles;

/// The variables of the unit.
const ENVIRONMENT: &str = "/etc/default/muster";

pub(super) fn check_limits(subject: &Subject) -> Vec<Outcome> {
    let files = OpenFiles::allowed();
    let remedy = "Raise the hard limit: `ulimit -Hn` in a shell, `LimitNOFILE=` for systemd";
    let text = format!("the limit of open files allows {} client connections", files.public_connections());
    let mut outcomes = vec![match files.check() {
        _ if subject.origin == Origin::Installed => {
            Outcome::Skipped("the unit sets the limit of open files".into())
        }
        Err(error) => Outcome::finding(subject.origin == Origin::File, error.to_string(), remedy),
        Ok(()) if files.allows_few_connections() => Outcome::warning(text, remedy),
        Ok(()) => Outcome::Passed(text),
    }];
    // The cgroup of this process says nothing about that of the unit.
    if subject.origin != Origin::Installed && subject.config.engine.kind != EngineChoice::Docker {
        let limits = muster_engine::cgroup_limits();
        let excess = muster_agent::host::excess(subject.config.capacity, &limits);
        let remedy = "Lower it, remove it so that the limit applies, or raise the limit";
        outcomes.extend(excess.into_iter().map(|problem| Outcome::warning(problem, remedy)));
    }
    outcomes
}

pub(super) fn check_proxies(subject: &Subject) -> Vec<Outcome> {
    let faults = muster_outbound::faults().into_iter();
    let mut outcomes: Vec<Outcome> = faults
        .map(|fault| Outcome::warning(fault, "Correct or unset the variable in the node's environment"))
        .collect();
    let proxy = |scheme| Some((scheme, muster_outbound::proxy_for(&format!("{scheme}://server.invalid/"))?));
    let proxies: Vec<_> = ["http", "https"].into_iter().filter_map(proxy).collect();
    let names_proxy = |text: String| text.to_lowercase().contains("_proxy=");
    if subject.origin == Origin::Installed
        && !proxies.is_empty()
        && !names_proxy(fs::read_to_string(ENVIRONMENT).unwrap_or_default() + &drop_ins())
    {
        outcomes.push(Outcome::warning(
            "this shell has proxy variables, but the unit has none, so the node may reach no registry",
            format!("Put HTTP_PROXY, HTTPS_PROXY and NO_PROXY into {ENVIRONMENT}"),
        ));
    }
    let used =
        |(scheme, proxy)| Outcome::Passed(format!("in this environment, {scheme} requests use {proxy}"));
    outcomes.extend(proxies.into_iter().map(used));
    if outcomes.is_empty() {
        outcomes.push(Outcome::Passed("this environment names no proxy".into()));
    }
    outcomes
}

/// The unit makes all but a few directories read-only, and hides some.
pub(super) fn check_unit(subject: &Subject) -> Vec<Outcome> {
    let Subject { config, origin, .. } = subject;
    if *origin != Origin::Installed || !Path::new(DROP_INS).exists() {
        return Vec::new();
    }
    let data_dir = &config.data_dir;
    let mut outcomes = Vec::new();
    let writable = units::writable_paths(&drop_ins());
    outcomes.push(if data_dir.starts_with(STATE) || writable.iter().any(|path| data_dir.starts_with(path)) {
        Outcome::Passed(format!("the unit may write to {}", data_dir.display()))
    } else {
        Outcome::failure(
            format!(
                "the unit may not write to {}: the node would fail with \"Read-only file system\"",
                data_dir.display()
            ),
            "Run `muster-node install --keep-config`",
        )
    });
    let is_writable =
        |dir: &Path| dir.starts_with(STATE) || writable.iter().any(|path| dir.starts_with(path));
    let backups =
        config.backup.iter().filter(|backup| !backup.is_in_bucket()).map(|backup| (&backup.dir, "backups"));
    let others = backups.chain(config.volumes.shared_dir.iter().map(|dir| (dir, "shared volumes")));
    for (dir, what) in others.filter(|(dir, _)| !is_writable(dir)) {
        outcomes.push(Outcome::warning(
            format!("the unit may not write to {}, so {what} fail", dir.display()),
            format!("Create it for the node's user, and add it to `ReadWritePaths=` in a file of your own in {DROP_INS}"),
        ));
    }
    if !Path::new(SLICE_DROP_IN).exists() {
        outcomes.push(Outcome::warning(
            "the units are from an earlier release, and do not protect the node when memory runs out",
            "Run `muster-node install --keep-config`, and restart the node",
        ));
    }
    if config.engine.kind == EngineChoice::Sandbox {
        return outcomes;
    }
    // systemd takes care of the owner in its own directory.
    if let Ok(Some(user)) = User::from_name(USER)
        && let Ok(found) = data_dir.metadata()
        && found.uid() != user.uid.as_raw()
        && !data_dir.starts_with(STATE)
    {
        outcomes.push(Outcome::failure(
            format!("{} does not belong to the user `{USER}`", data_dir.display()),
            format!("If it has only this node's data, give it to `{USER}` with `chown -R`. Otherwise set another `data_dir`"),
        ));
    }
    let of_rules = config.engine.registries.iter().filter_map(|registry| registry.auth_file.as_ref());
    for file in of_rules.chain(&config.engine.registry_auth_file).filter(|file| units::is_in_home(file)) {
        outcomes.push(Outcome::warning(
            format!("the unit hides {}, so images are pulled without its credentials", file.display()),
            format!("Run `docker --config /etc/muster/docker login`, give that directory to `{USER}`, and name its config.json"),
        ));
    }
    outcomes
}

/// The text of all drop-ins of the unit.
fn drop_ins() -> String {
    let files = fs::read_dir(DROP_INS).into_iter().flatten().flatten().map(|file| file.path());
    let files = files.filter(|file| file.extension().is_some_and(|extension| extension == "conf"));
    files.filter_map(|file| fs::read_to_string(file).ok()).collect::<Vec<_>>().join("\n")
}
