//! The containers, networks, images and firewall rules of a cluster, through Docker's own command line.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::Error;

const REMOVED_WITHIN: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

/// Whether a Docker Engine can be used here.
pub fn answers() -> bool {
    // `timeout`, because an engine that hangs accepts the connection.
    let mut version = Command::new("timeout");
    version.args(["20", "docker", "version", "--format", "{{.Server.Version}}"]);
    let ran = version.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    ran.is_ok_and(|status| status.success())
}

/// The ids of a cluster's containers, ended ones included. `filters` are further ones, such as `label=muster.instance`.
///
/// # Errors
/// Where Docker does not answer.
pub fn containers(cluster: &str, filters: &[&str]) -> Result<Vec<String>, Error> {
    let label = format!("label=muster.cluster={cluster}");
    // An image may carry any label, so the name has to fit too.
    let name = format!("name=muster-{cluster}-");
    let mut words = vec!["ps", "--all", "--quiet", "--no-trunc", "--filter", &label, "--filter", &name];
    words.extend(filters.iter().flat_map(|filter| ["--filter", filter]));
    Ok(run(&words)?.lines().map(str::to_owned).collect())
}

/// The ids of a cluster's networks.
///
/// # Errors
/// Where Docker does not answer.
pub fn networks(cluster: &str) -> Result<Vec<String>, Error> {
    let label = format!("label=muster.cluster={cluster}");
    let listed = run(&["network", "ls", "--quiet", "--no-trunc", "--filter", &label])?;
    Ok(listed.lines().map(str::to_owned).collect())
}

/// Removes a cluster's containers and networks, and the firewall rules for them. None of its nodes may run.
///
/// # Errors
/// Where Docker does not answer or something cannot be removed.
pub fn remove_containers(cluster: &str) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        let containers = containers(cluster, &[])?;
        let networks = networks(cluster)?;
        let late = began.elapsed() >= REMOVED_WITHIN;
        let done = containers.is_empty()
            && (networks.is_empty() || late && networks.iter().all(|network| is_miscounted(network)));
        if done {
            if !networks.is_empty() {
                eprintln!(
                    "networks {networks:?} stay until Docker is restarted: it miscounts their containers"
                );
            }
            remove_firewall(cluster);
            remove_secrets(cluster);
            return Ok(());
        }
        // The engine may still be finishing a launch that a killed node asked for. So errors count only at the end.
        let mut removal = Ok(String::new());
        if !containers.is_empty() {
            removal = run_with(&["rm", "--force", "--volumes"], &containers);
        }
        if !networks.is_empty() {
            removal = removal.and(run_with(&["network", "rm"], &networks));
        }
        if late {
            removal?;
        }
        std::thread::sleep(POLL);
    }
}

/// Removes the images that a cluster's nodes have loaded from packages.
///
/// # Errors
/// Where Docker does not answer or an image is in use.
pub fn remove_package_images(cluster: &str) -> Result<(), Error> {
    let names = run(&["images", "--format", "{{.Repository}}:{{.Tag}}"])?;
    let own = format!("muster-package/{cluster}-");
    let images: Vec<String> =
        names.lines().filter(|name| name.starts_with(&own)).map(str::to_owned).collect();
    if images.is_empty() { Ok(()) } else { run_with(&["rmi"], &images).map(drop) }
}

/// Docker 20.10 may forget to count a container that leaves a network, and refuses then to remove the network until it
/// is restarted.
fn is_miscounted(network: &str) -> bool {
    let count = run(&["network", "inspect", "--format", "{{len .Containers}}", network]);
    shows_miscount(&count, &run(&["network", "rm", network]))
}

/// By the number of containers that Docker lists for the network, and the answer to its removal.
fn shows_miscount(count: &Result<String, Error>, removal: &Result<String, Error>) -> bool {
    let is_unused = count.as_ref().is_ok_and(|count| count.trim() == "0");
    is_unused && removal.as_ref().is_err_and(|error| error.to_string().contains("has active endpoints"))
}

/// Removes the secrets of a cluster's instances. Nodes keep them in memory, in folders with the cluster's id.
fn remove_secrets(cluster: &str) {
    let own = format!("muster-{cluster}-");
    for parent in [Path::new("/run"), Path::new("/dev/shm"), &std::env::temp_dir()] {
        for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(|name| name.starts_with(&own)) {
                let _other_users_folder = std::fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// Removes the rules that keep containers from the nodes. They name the network's device, whose name ends as the
/// cluster's id does.
fn remove_firewall(cluster: &str) {
    let Some(end) = cluster.len().checked_sub(13).and_then(|from| cluster.get(from..)) else { return };
    let device = format!("mu{end}");
    let run = |words: &[&str]| Command::new(words[0]).args(&words[1..]).stderr(Stdio::null()).output();
    let table = format!("muster-{device}");
    let _has_none = run(&["nft", "delete", "table", "ip", &table]);
    let Ok(listed) = run(&["iptables", "-w", "5", "-S", "INPUT"]) else { return };
    for rule in String::from_utf8_lossy(&listed.stdout)
        .lines()
        .filter(|rule| rule.contains(&format!(" -i {device} ")))
    {
        let _gone = run(&["iptables", "-w", "5", "-D"]
            .into_iter()
            .chain(rule.split(' ').skip(1))
            .collect::<Vec<_>>());
    }
}

fn run_with(command: &[&str], arguments: &[String]) -> Result<String, Error> {
    run(&command.iter().copied().chain(arguments.iter().map(String::as_str)).collect::<Vec<_>>())
}

fn run(words: &[&str]) -> Result<String, Error> {
    let failed = |output: String| Error::Docker {
        command: format!("docker {}", words.join(" ")),
        output: output.trim().to_owned(),
    };
    let ran = Command::new("docker").args(words).stdin(Stdio::null()).output();
    let ran = ran.map_err(|error| failed(error.to_string()))?;
    if ran.status.success() {
        Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
    } else {
        Err(failed(String::from_utf8_lossy(&ran.stderr).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_miscounted_if_docker_lists_no_container_and_yet_counts_some() {
        let active = "error while removing network: network mu id 1f has active endpoints\n";
        for (count, removal, miscounted) in [
            (Ok("0\n"), Err(active), true),
            (Ok("1\n"), Err(active), false),
            (Ok("0\n"), Ok("1f\n"), false),
            (Ok("0\n"), Err("Cannot connect to the Docker daemon"), false),
            (Err("No such network: 1f"), Err("No such network: 1f"), false),
            (Ok(""), Err(active), false),
        ] {
            let answer = |reported: Result<&str, &str>| {
                reported
                    .map(str::to_owned)
                    .map_err(|output| Error::Docker { command: "docker".into(), output: output.into() })
            };
            let count = answer(count);
            let removal = answer(removal);
            assert_eq!(shows_miscount(&count, &removal), miscounted, "{count:?} {removal:?}");
        }
    }
}
