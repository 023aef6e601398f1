"""What must hold on each host. guest/network.sh has the addresses and names of the stand-ins."""

import re
from pathlib import PurePosixPath

from guest import ADDRESS, check, until
from installed import HERE, MEMORY_MAX_MB, PROBLEM_DEADLINE_S, SLOW_TIMING, Node
from keeper import Keeper

# Tests of other engines, of the registry client, and of the sources. None depends on the host.
NOT_OF_SANDBOXES = ["docker::", "process::", "on_processes::", "registry::pulls::", "all_tests_are_registered"]
DROP_INS = "/etc/systemd/system/muster.service.d"


def install(node: Node) -> None:
    """The commands of install.md work without iptables, and checking the host changes nothing."""
    guest = node.guest
    guest.run("test $(stat -fc %T /sys/fs/cgroup) = cgroup2fs")
    guest.run("/mnt/guest/state.sh >state-before")
    guest.run("apt install --yes /mnt/muster_*.deb; ! command -v iptables")
    report = guest.run("muster-node check-sandbox")
    check(report == "sandboxes work", f"check-sandbox finds something:\n{report}")
    printed = node.install()
    print(printed)
    check_host_is_as_before(node)
    guest.run(f"printf '[Service]\\nMemoryMax={MEMORY_MAX_MB}M\\n' >{DROP_INS}/limit.conf")
    if guest.is_emulated and node.variant != "debian13":
        guest.run(f"echo '{SLOW_TIMING}' >>/etc/muster/node.toml")
    node.start()
    node.log_in(printed)
    guest.run("muster cluster status; muster new hello --lang shell; muster up hello")
    greeting = guest.run("muster invoke hello -d Ada")
    check(greeting == "Hello, Ada!", f"the first function responds with {greeting}")
    node.cli("delete", "hello", "--force")
    node.up(node.copy(HERE / "probe"))


def doctor(node: Node) -> None:
    """`doctor` reaches the uplink from a sandbox, and notices a closed port."""
    report = node.guest.run("muster-node doctor --lookup one.example.com --connect 198.51.100.1:80")
    print(report)
    check(not findings(report, "firewall") + findings(report, "engine"), "doctor finds a fault that this host does not have")
    if node.variant == "firewalld":
        close, reopen = "firewall-cmd --remove-port 9081/tcp", "firewall-cmd --add-port 9081/tcp"
    else:
        change = "nft {} element inet filter open '{{ 9081 }}'"
        close, reopen = change.format("delete"), change.format("add")
    node.guest.run(close)
    try:
        report = node.guest.run("muster-node doctor")
    finally:
        node.guest.run(reopen)
    check(any("9081" in line for line in findings(report, "firewall")), f"doctor misses the closed port 9081:\n{report}")


def cgroups(node: Node) -> None:
    """Sandboxes are in a unit of the node, whose `MemoryMax=` covers them and limits the capacity."""
    node.probe("started")
    own = PurePosixPath(node.guest.run("cut -d: -f3 /proc/$(pgrep -of 'python3 [p]robe.py')/cgroup"))
    # Before version 254, systemd cannot restart a unit that has processes left in cgroups with limits.
    version = int(node.guest.run("systemctl --version").split()[1])
    unit = "/system.slice/muster.service" if version >= 254 else "/system.slice/muster-sandboxes.service"
    check(own.is_relative_to(unit), f"a sandbox is in {own}, outside of {unit}")
    limits = node.guest.run(f"cd /sys/fs/cgroup{own}; until [ $PWD = /sys/fs/cgroup ]; do cat memory.max || true; cd ..; done")
    capacity_mb = node.api("nodes")[0]["capacity"]["memory_mb"]
    wanted = {str(128 << 20), str(capacity_mb << 20)}
    check(wanted <= set(limits.split()), f"{own} lacks the limit of its function or of its node:\n{limits}")
    check(MEMORY_MAX_MB / 2 < capacity_mb < MEMORY_MAX_MB, f"a node with {MEMORY_MAX_MB} MiB offers {capacity_mb}")


def restart(node: Node) -> None:
    """An instance outlives a restart of its node, and still resolves names."""
    started = node.probe("started")
    node.restart()
    node.expect("started", "", started)
    until("the instance reaches the uplink", lambda: node.probe("fetch", "one.example.com:80") == "hello")
    check_never_failed(node)


def names(node: Node) -> None:
    """Names resolve through a resolver on loopback, and through /etc/hosts."""
    node.guest.run("grep -qx 'nameserver 127.0.0.53' /etc/resolv.conf")
    node.expect("resolve", "one.example.com", "198.51.100.1")
    node.expect("resolve", "in-hosts-file", "198.51.100.2")
    node.expect("resolve", "unknown.example.com", "failed: [Errno -2]")


def outgoing(node: Node) -> None:
    """Sandboxes reach the uplink with its MTU, also after a reload of the firewall."""
    node.expect("fetch", "198.51.100.1:80", "hello")
    node.expect("mtu", "198.51.100.1", "1400")
    node.reload_firewall()
    until("the instance reaches the uplink again", lambda: node.request("/function/probe/fetch?one.example.com:80") == (200, "hello"))
    ports(node)


def ports(node: Node) -> None:
    """The node's ports are open in the host's firewall, but not to sandboxes."""
    listeners = [(ADDRESS, 8081), (ADDRESS, 9081), ("192.0.2.2", 8081), (node.probe("gateway"), 8081)]
    for address, port in listeners:
        node.guest.run(f"busybox nc {address} {port} -e true")
        node.expect("connect", f"{address}:{port}", "failed")


def reach(node: Node) -> None:
    """A function with `services`, `egress` and `calls` reaches these, and nothing else."""
    node.cli("service", "set", "db", "127.0.0.1:5432")
    function = node.copy(HERE / "probe")
    keys = 'name = "limited"\nservices = ["db"]\negress = ["one.example.com:80"]\ncalls = ["probe"]'
    (function / "function.toml").write_text((HERE / "probe/function.toml").read_text().replace('name = "probe"', keys))
    node.up(function)
    node.expect("fetch", "db.internal:5432", "hello", "limited")
    node.expect("fetch", "one.example.com:80", "hello", "limited")
    node.expect("invoke", "probe/started", node.probe("started"), "limited")
    node.expect("fetch", "two.example.com:80", "failed", "limited")
    node.expect("fetch", "two.example.com:80", "hello")
    node.expect("fetch", "db.internal:5432", "failed")
    node.cli("delete", "limited", "--force")


def gallery(node: Node) -> None:
    """Applications from runtime/examples deploy and serve."""
    for name in ["flask", "fastapi"]:
        node.up(node.copy(HERE.parents[1] / "runtime/examples" / name))
        page = node.get(f"/function/{name}/")
        check("Hello" in page, f"{name} responds with {page}")
        node.cli("delete", name, "--force")


def volume(node: Node) -> None:
    """A volume is an image with a limit, and its files outlive a deployment and its server."""
    keeper = Keeper(node)
    keeper.deploy()
    keeper.check_volume()
    keeper.check_files_survive(keeper.deploy)

    def kill_server() -> None:
        node.guest.run("pkill -KILL -x muster-volumes")
        until("the app writes again", lambda: node.attempt("invoke", "keeper", "-d", "date >data/date").returncode == 0)

    keeper.check_files_survive(kill_server)


def sleep(node: Node) -> None:
    """A sleeper is frozen and paged out to the node's zram device, outlives a restart, and wakes."""
    guest = node.guest
    guest.run("printf '[sleep]\\nstorage = \"zram\"\\n' >>/etc/muster/node.toml; systemctl restart muster")
    node.await_ready()
    until("the node reports zram", lambda: node.api("nodes")[0]["sleep"] != "only frozen: no swap")
    storage = node.api("nodes")[0]["sleep"]
    check(storage == "zram", f"the node's storage is `{storage}`")
    function = node.copy(HERE / "probe")
    spec = (function / "function.toml").read_text().split("[scaling]")[0].replace('name = "probe"', 'name = "sleeper"')
    lines = [line for line in spec.splitlines() if not line.startswith("scaling")]
    (function / "function.toml").write_text("\n".join([*lines, "scaling = { max = 1, sleep_after_ms = 500 }"]))
    node.up(function)
    started = node.probe("started", "", "sleeper")
    until("the instance sleeps", lambda: any(instance.get("sleeping") for instance in node.api("instances")))
    pid = guest.run("pgrep -nf 'python3 [p]robe.py'")
    cgroup = guest.run(f"cd /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup); cat cgroup.freeze memory.swap.max")
    check(cgroup.split() == ["1", "0"], f"the sleeper is not frozen, or may swap once it wakes: {cgroup}")
    resident, swapped = map(int, guest.run(f"awk '/^(RssAnon|VmSwap):/ {{ print $2 }}' /proc/{pid}/status").split())
    compressed = int(guest.run("cat /sys/block/$(swapon --noheadings --show=NAME | cut -d/ -f3)/mm_stat").split()[2]) >> 10
    print(f"The sleeper has {resident} KiB in RAM, and {swapped} KiB in zram, which uses {compressed} KiB")
    check(resident * 10 < swapped, "its memory is not paged out")
    node.restart()
    node.expect("started", "", started, "sleeper")
    check(guest.run("grep -c zram /proc/swaps") == "1", "the restarted node has added another device")


def reboot(node: Node) -> None:
    """After a reboot, the node and a minimum instance return unasked, with the volume's files, the firewall rules and zram."""
    keeper = Keeper(node)
    keeper.deploy()
    boot_id = "cat /proc/sys/kernel/random/boot_id"
    first_boot = node.guest.run(boot_id)
    storage = node.api("nodes")[0]["sleep"]

    def reboot_and_wait() -> None:
        node.guest.reboot()
        check(node.guest.run(boot_id) != first_boot, "the guest has not rebooted")
        check(b"Sending SIGKILL to PID" not in node.guest.console.read_bytes(), "the shutdown had to wait for a process, and kill it")
        node.await_ready()
        until("an instance has mounted the volume", keeper.mounted_at)

    keeper.check_files_survive(reboot_and_wait)
    keeper.check_volume()
    node.expect("fetch", "one.example.com:80", "hello")
    ports(node)
    until(f"the node's storage is `{storage}` again", lambda: node.api("nodes")[0]["sleep"] == storage, PROBLEM_DEADLINE_S)
    check(("zram" in node.guest.run("cat /proc/swaps")) == (storage == "zram"), f"the host's swap does not match `{storage}`")
    check_never_failed(node)


def proof(node: Node) -> None:
    """If the unit lacks what sandboxes need, the status and `doctor` say so, although a sandbox starts in a shell."""
    guest = node.guest
    # Without this line, as in 1.1.0, systemd 255 and later take CAP_SETUID from the node.
    guest.run(f"printf '[Service]\\nAmbientCapabilities=\\n' >{DROP_INS}/too-few-rights.conf")
    try:
        guest.run("systemctl daemon-reload; systemctl restart muster")
        capabilities = guest.run("grep CapPrm /proc/$(systemctl show --value --property MainPID muster)/status")
        cap_setuid = 1 << 7
        check(not int(capabilities.split()[1], 16) & cap_setuid, "the node still has CAP_SETUID")
        print(until("the status shows `engine_down`", lambda: node.problems().get("engine_down"), PROBLEM_DEADLINE_S))
        status = node.attempt("cluster", "status", "--strict")
        check(status.returncode == 1, f"`status --strict` exits with {status.returncode}:\n{status.stdout}{status.stderr}")
        code, report = guest.attempt("muster-node doctor")
        check(code == 1 and not says_that_a_sandbox_starts(report), f"doctor exits with {code}, and says:\n{report}")
    finally:
        guest.run(f"rm {DROP_INS}/too-few-rights.conf; systemctl daemon-reload")
        node.restart()
    node.await_healthy()
    report = guest.run("muster-node doctor")
    check(says_that_a_sandbox_starts(report), f"doctor does not say that a sandbox starts:\n{report}")
    Keeper(node).deploy()


def removal(node: Node) -> None:
    """Removing the package ends all sandboxes, and restores the firewall, forwarding and cgroups."""
    node.probe("started")
    check(node.host_changes(), "the node has changed nothing that could be restored")
    node.await_healthy()
    node.key = ""
    node.guest.run("apt remove --yes muster")
    node.guest.run("! pgrep -af 'python3 [p]robe.py|[m]uster-'")
    node.guest.run("! grep zram /proc/swaps")
    check_host_is_as_before(node)


def conformance(node: Node) -> None:
    """The engine's tests of sandboxes pass. A test that would be ignored for lack of sandboxes fails."""
    skips = " ".join(f"--skip {name}" for name in NOT_OF_SANDBOXES)
    node.guest.run("tar -xf /mnt/conformance.tar -C / --no-overwrite-dir")
    # A scope is what a login shell has. The guest agent's own unit is no place for the tests' cgroups.
    tests = "MUSTER_TEST_REQUIRE=sandbox,netns systemd-run --quiet --scope /mnt/conformance --test-threads 2"
    report = node.guest.run(f"{tests} {skips}", deadline_s=3600)
    print(report)
    # By name, because `--include-ignored` alone would also force the tests that need Docker.
    left = " ".join(re.findall(r"^test (\S+) +\.\.\. ignored\W+left to \.ci/full", report, re.MULTILINE))
    check(left, "the report names no test that is left to .ci/full")
    print(node.guest.run(f"{tests} --include-ignored --exact {left}", deadline_s=3600))


def findings(report: str, topic: str) -> list[str]:
    """The warnings and failures of one topic in a report of `doctor`."""
    return [line for line in report.splitlines() if line.lower().split()[:2] in (["warn", topic], ["fail", topic])]


def says_that_a_sandbox_starts(report: str) -> bool:
    return any(line.startswith("ok") and "sandbox starts" in line for line in report.splitlines())


def check_never_failed(node: Node) -> None:
    restarts = node.guest.run("systemctl show --value --property NRestarts muster")
    check(restarts == "0", f"the unit failed {restarts} times")


def check_host_is_as_before(node: Node) -> None:
    changes = node.host_changes()
    check(not changes, f"the host has changed:\n{changes}")
