//! Finds what a service declares and a cluster cannot give it, and the keys that have no effect here.

use serde_json::Value;

use super::publishing::{Project, is_routed};
use super::service::{Service, scalar};
use crate::detect::tree::matches;
use crate::detect::usage::{entries, items};

/// The keys that the conversion reads.
const CONVERTED: &str = "build command configs container_name cpus depends_on deploy entrypoint env_file environment expose \
    healthcheck hostname image links mem_limit mem_reservation networks ports profiles restart scale secrets stop_grace_period \
    stop_signal user volumes working_dir";
/// A sandbox has these its own way, and a service works without them.
const WITHOUT_EFFECT: &str = "annotations attach blkio_config cap_add cap_drop cgroup_parent cpu_count cpu_percent cpu_period cpu_quota \
    cpu_shares cpuset develop dns dns_opt dns_search domainname extra_hosts group_add init isolation label_file labels logging \
    mac_address mem_swappiness memswap_limit oom_kill_disable oom_score_adj pids_limit platform pull_policy read_only security_opt \
    shm_size stdin_open storage_opt sysctls tmpfs tty ulimits userns_mode";
/// Root has these in a sandbox, or programs go on without them.
const CAPABILITIES: &str = r"(?i)\A(CAP_)?(CHOWN|DAC_OVERRIDE|FOWNER|FSETID|KILL|SET[GU]ID|SETPCAP|SETFCAP|NET_BIND_SERVICE|NET_RAW|SYS_CHROOT|MKNOD|AUDIT_WRITE|IPC_LOCK|SYS_NICE|SYS_RESOURCE)\z";
/// In the name or the value of a label of any proxy.
const GUARDS: &str = r"(?i)(basic|digest|forward)_?auth|auth_request|remote_ip|ip(allow|white)list";
/// Traefik's middlewares that neither guard nor change a request.
const HARMLESS: &str = "redirectscheme|compress|buffering|retry";
const LEAVE_OUT: &str = "to leave the service out, give it `profiles`";

/// Each completes "service `NAME` …".
pub(super) fn of_service(project: &Project<'_>, service: &Service<'_>, document: &Value) -> Vec<String> {
    let keys = service.keys;
    let mut all = Vec::new();
    if !service.is_built() && service.image().is_empty() {
        all.push("has neither `image` nor `build`".to_owned());
    } else if service.is_built() && !service.context().is_dir() {
        all.push(
            "is built from a context that is no directory of this machine: check it out into the project"
                .to_owned(),
        );
    }
    for (key, _) in entries(keys).filter(|(key, value)| !is_known(key) && !is_usual(key, value)) {
        all.push(format!("has `{key}`, which no sandbox offers: remove it, or, {LEAVE_OUT}"));
    }
    for key in ["additional_contexts", "ssh", "privileged"]
        .into_iter()
        .filter(|key| !is_usual(key, &service.build[key]))
    {
        all.push(format!(
            "has `build.{key}`, which `muster up` does not pass on: build and push the image yourself"
        ));
    }
    for capability in items(&keys["cap_add"]).map(scalar).filter(|name| !matches(CAPABILITIES, name)) {
        all.push(format!("needs the capability {capability}, which no sandbox has: remove it from `cap_add`, or, {LEAVE_OUT}"));
    }
    if items(&keys["deploy"]["resources"]["reservations"]["devices"]).next().is_some() {
        all.push(
            "reserves devices, which no sandbox has: remove `deploy.resources.reservations.devices`"
                .to_owned(),
        );
    }
    // Clients of HTTP/3 fall back to TCP.
    for port in
        items(&keys["ports"]).filter(|port| port["protocol"] == "udp" && port["target"] != 443).take(1)
    {
        all.push(format!(
            "publishes the UDP port {}, and nodes take only TCP: remove it from `ports`",
            port["target"]
        ));
    }
    for (name, _) in entries(&keys["depends_on"]).filter(|(_, it)| it["required"] != false) {
        if project.services.iter().chain(&project.routers).all(|other| other.name != name) {
            all.push(format!("depends on `{name}`, which does not run: remove it from `depends_on`"));
        }
    }
    all.extend(of_hosts(service));
    all.extend(items(&keys["volumes"]).filter_map(|mount| of_mount(mount, document)));
    all.extend(of_labels(project, service));
    all
}

/// Those that have a value.
pub(super) fn without_effect<'d>(service: &Service<'d>) -> Vec<&'d str> {
    let listed =
        entries(service.keys).filter(|(key, value)| is_among(WITHOUT_EFFECT, key) && !is_usual(key, value));
    listed.map(|(key, _)| key.as_str()).filter(|key| *key != "labels" || !is_routed(service)).collect()
}

fn is_among(words: &str, key: &str) -> bool {
    words.split_whitespace().any(|word| word == key)
}

fn is_known(key: &str) -> bool {
    key.starts_with("x-") || is_among(CONVERTED, key) || is_among(WITHOUT_EFFECT, key)
}

fn is_usual(key: &str, value: &Value) -> bool {
    matches(r"\A(null|false|\[\]|\{\}|)\z", &scalar(value)) || key == "network_mode" && value == "bridge"
}

/// Many files name the developer's machine in case that it is needed.
fn of_hosts(service: &Service<'_>) -> Option<String> {
    let hosts = &service.keys["extra_hosts"];
    let lines = items(hosts).filter_map(|line| line.as_str()?.split([':', '=']).next());
    let mut names = lines.chain(entries(hosts).map(|(name, _)| name.as_str()));
    let is_used = |name: &&str| {
        *name != "host.docker.internal" || service.variables().iter().any(|(_, value)| value.contains(name))
    };
    let name = names.find(is_used)?;
    Some(format!(
        "has `{name}` in `extra_hosts`: use its address, or make it a service with `muster service set`"
    ))
}

pub(super) fn of_mount(mount: &Value, document: &Value) -> Option<String> {
    let source = mount["source"].as_str()?;
    let volume = &document["volumes"][source];
    let has_driver = volume["driver"].as_str().is_some_and(|name| name != "local")
        || entries(&volume["driver_opts"]).any(|(_, value)| value != "");
    match mount["type"].as_str() {
        Some("bind") if matches(r"(docker|podman)\.sock\z", source) => Some(format!(
            "mounts Docker's socket, {source}, which no node has: remove the mount, or, {LEAVE_OUT}"
        )),
        Some("bind") if matches(r"\A/(\z|(dev|proc|sys|(var/)?run|var/lib/docker)(/|\z))", source) => Some(
            format!("mounts {source} of its host, which no sandbox gets: remove the mount, or, {LEAVE_OUT}"),
        ),
        Some("volume") if has_driver => Some(format!(
            "mounts the volume `{source}`, which has a `driver` or `driver_opts`, and would be empty here: remove those, and copy its \
             files with `muster volume import`"
        )),
        Some("volume") if mount["volume"]["subpath"].is_string() => {
            Some(format!("mounts a `subpath` of the volume `{source}`: give that a volume of its own"))
        }
        Some("bind" | "volume" | "tmpfs") | None => None,
        Some(kind) => {
            Some(format!("has a mount of the type `{kind}`: use a volume, or files of the project"))
        }
    }
}

/// The proxy that reads them may run outside of the project.
pub(super) fn of_labels(project: &Project<'_>, service: &Service<'_>) -> Option<String> {
    if service.keys["labels"]["traefik.enable"] == "false" {
        return None;
    }
    let is_harmless = |middleware: &str| {
        let name = regex_lite::escape(middleware.trim().trim_end_matches("@docker"));
        let pattern = format!(r"(?i)\Atraefik\.http\.middlewares\.{name}\.({HARMLESS})(\.|\z)");
        let mut labels = project.services.iter().chain(&project.routers).flat_map(Service::labels);
        labels.any(|(label, _)| matches(&pattern, label))
    };
    // Those of Traefik's own dashboard end with it.
    let is_of_dashboard = service.labels().any(|(_, value)| value == "api@internal");
    let is_dropped = |(name, value): &(&str, &str)| {
        if matches(r"(?i)\Atraefik\..*\.middlewares\z", name) {
            !is_of_dashboard
                && !value.split(',').all(|middleware| middleware.is_empty() || is_harmless(middleware))
        } else if matches(r"(?i)\Atraefik\.http\.routers\..*\.rule\z", name) {
            !is_of_dashboard
                && !matches(r"\A(\s|\|\||&&|[()]|Host(Regexp)?\([^)]*\)|PathPrefix\(`/`\))*\z", value)
        } else if matches(r"(?i)\Atraefik\.(http|tcp)\.middlewares\.", name) {
            false
        } else {
            matches(GUARDS, name)
                || name.starts_with("caddy") && matches(GUARDS, value)
                || matches(r"(?i)\Atraefik\.(frontend\.(auth|whitelist)|.*\.tls\.options)", name)
        }
    };
    let (label, _) = service.labels().find(is_dropped)?;
    Some(format!(
        "has the label `{label}`, whose guard or rule for a proxy the nodes would not apply: remove it, and keep the app private, or \
         run the proxy as a service with a configuration file"
    ))
}
