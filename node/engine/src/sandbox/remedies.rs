//! What an operator can do about a host that allows no sandboxes, or only weaker ones.

use std::io;

use muster_hostnet::Finding;

pub(super) fn without_root() -> Finding {
    Finding::new("sandboxes share the host's network: the node is not root", "Run it as root")
}

pub(super) fn without_firewall(why: &io::Error) -> Finding {
    Finding::new(
        format!("cannot isolate the network of sandboxes: {why}"),
        "Install nftables. A container of the node must be privileged",
    )
    .or_trust()
}

pub(super) fn without_cgroups(missing: &[&str]) -> Finding {
    let remedy = match missing {
        ["swap"] => "Boot with `swapaccount=1`, or turn off swap",
        _ => "Run it as root, in a systemd unit with `Delegate=yes` or in a privileged container",
    };
    Finding::new(
        format!("sandboxes have no limit on {}: the node may not use these cgroups", missing.join(", ")),
        remedy,
    )
}

pub(super) fn without_user_ids() -> Finding {
    Finding::new(
        "the node's user namespace has too few ids for sandboxes",
        "Give its container 65,536 user and group ids",
    )
}

pub(super) fn with_one_user(why: &str) -> Finding {
    Finding::new(
        format!("images have one user, who can write only to /tmp and volumes: {why}"),
        "For more, use Linux 5.19 or later, outside of an unprivileged container",
    )
}

/// For a sandbox that could not be built. `setting` reads a file below `/proc/sys`.
pub(super) fn of_failure(error: &io::Error, setting: impl Fn(&str) -> Option<String>) -> Finding {
    let problem = error.to_string();
    let is = |name, value| setting(name).is_some_and(|it| it.trim() == value);
    let is_denied = ["EPERM", "EACCES", "not permitted", "denied"].iter().any(|word| problem.contains(word));
    let remedy = if error.kind() == io::ErrorKind::StorageFull {
        "Free space on the disk of `data_dir`"
    } else if is("user/max_user_namespaces", "0") {
        "User namespaces are turned off: run `sysctl -w user.max_user_namespaces=15000`"
    } else if is_denied && is("kernel/apparmor_restrict_unprivileged_userns", "1") {
        "AppArmor restricts user namespaces here. Run the node as root, give muster-node a profile with the rule `userns,` \
         (docs/operations/hosts.md), or run `sysctl -w kernel.apparmor_restrict_unprivileged_userns=0`"
    } else if is_denied && is("kernel/unprivileged_userns_clone", "0") {
        "Run the node as root, or run `sysctl -w kernel.unprivileged_userns_clone=1`"
    } else {
        "Sandboxes need Linux 5.12 with namespaces. A Docker container must be privileged, and LXC needs nesting. For the \
         systemd unit, run `muster-node install --keep-config` and restart it. Or set another `engine.kind`"
    };
    Finding::new(problem, remedy)
}

pub(super) fn kernel_setting(name: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/sys/{name}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_setting_that_is_in_the_way() {
        let denied = "cannot write the namespace's setgroups: Permission denied (os error 13)";
        for (problem, (name, value), part) in [
            (denied, ("kernel/apparmor_restrict_unprivileged_userns", "1\n"), "AppArmor"),
            (denied, ("kernel/apparmor_restrict_unprivileged_userns", "0\n"), "privileged"),
            ("cannot fork: EAGAIN", ("kernel/apparmor_restrict_unprivileged_userns", "1\n"), "Linux 5.12"),
            (
                "cannot create a user namespace: ENOSPC",
                ("user/max_user_namespaces", "0\n"),
                "max_user_namespaces",
            ),
            (
                "cannot create a user namespace: EPERM",
                ("kernel/unprivileged_userns_clone", "0\n"),
                "userns_clone",
            ),
        ] {
            let finding =
                of_failure(&io::Error::other(problem), |asked| (asked == name).then(|| value.to_owned()));
            assert!(finding.problem == problem && finding.remedy.contains(part), "{finding}");
        }
    }
}
