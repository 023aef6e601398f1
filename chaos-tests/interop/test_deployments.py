"""The files in `deploy/`. The slow tests start them in containers with a real Debian."""

import contextlib
import os
import resource
import secrets
import shutil
import subprocess

import pytest
import yaml

from support import BIN, ROOT, free_port, lacks, need_docker, run, tool, until

DEPLOY = ROOT / "deploy"
# Docker pulls an image that it lacks. Nothing can listen at port 0, whereas a name without a host means a public registry.
DEBIAN, NODE = "127.0.0.1:0/muster-interop/debian:bookworm", "127.0.0.1:0/muster-interop/node:latest"
USE = """export MUSTER_URL=%s MUSTER_KEY=$(cat /var/lib/muster/root.key); cd $(mktemp -d)
    test $(muster nodes | grep -c ready) = %d; test -z "$(muster nodes 2>&1 | grep -e 'no limit' -e share)"
    muster new hi --lang python; muster up hi; muster invoke hi -d Ada | grep Ada"""


def test_install_keeps_what_an_operator_has_changed(tmp_path):
    install = [BIN / "muster-node", "install", "--root", tmp_path, "--address", "10.0.0.1"]
    run(*install)
    secret, config = tmp_path / "etc/muster/peer.secret", tmp_path / "etc/muster/node.toml"
    first = secret.read_text()
    run(*install)
    assert secret.read_text() == first and secret.stat().st_mode & 0o007 == 0
    config.write_text("# changed")
    assert b"--force" in subprocess.run(install, capture_output=True).stderr and config.read_text() == "# changed"
    shutil.rmtree(tmp_path / "usr")


def test_the_kubernetes_manifests_are_valid():
    run(tool("kubernetes-validate"), "--strict", DEPLOY / "container/kubernetes.yaml")


# Docker refuses privileged containers where it lacks a capability itself, as in many CI machines. These settings replace them.
CAPABILITIES = ["SYS_ADMIN", "NET_ADMIN"]
UNCONFINED = ["seccomp=unconfined", "apparmor=unconfined"]
WRITABLE = """for m in $(awk '$2 ~ "^/proc/" {print $2}' /proc/mounts); do umount $m; done
for m in $(awk '$2 ~ "^/sys/fs/cgroup" {print $2}' /proc/mounts); do mount -o remount,bind,rw $m; done; exec "$0" "$@" """
START = ["-c", WRITABLE, "tini", "--", "muster-node"]


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    """A folder with the programs. Also builds the images. That of Debian is kept for the next run."""
    need_docker()
    folder = tmp_path_factory.mktemp("programs")
    if not run("docker", "images", "-q", DEBIAN):
        mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian", "Label: Debian").split()
        mirror = mirrors[0] if mirrors else lacks("debian", "apt has no package lists of Debian")
        run(tool("debootstrap"), "--variant=minbase", "--include=systemd,iptables,nftables,python3,tini,ca-certificates", "bookworm",
            folder / "root", mirror)
        run("sh", "-ec", f"tar -C root -c . | docker import - {DEBIAN}; rm -r --one-file-system root", cwd=folder)
    for name in ("muster", "muster-node", "muster-adapter"):
        run("strip", "-o", folder / name, BIN / name)
    run("docker", "build", "-t", NODE, f"--build-arg=BASE={DEBIAN}", "-f", DEPLOY / "container/Dockerfile", folder)
    yield folder
    run("docker", "rmi", NODE)


@contextlib.contextmanager
def container(*arguments):
    """Yields a function that runs a script in it."""
    rights = [f"--cap-add={name}" for name in CAPABILITIES] + [f"--security-opt={name}" for name in UNCONFINED]
    name = run("docker", "run", "--detach", *rights, "--entrypoint=sh", "--volume=/var/lib/muster", *arguments).strip()
    try:
        yield lambda script: run("docker", "exec", name, "bash", "-ec", script)
    finally:
        subprocess.run(["docker", "logs", name])
        subprocess.run(["docker", "exec", name, "journalctl", "-u", "muster"])
        run("docker", "rm", "--force", "--volumes", name)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sandbox", "process"])
def test_the_debian_package_under_systemd(programs, tmp_path, engine):
    package = run(DEPLOY / "debian/build.sh", programs, tmp_path).strip()
    # These units would change the kernel's settings of the machine that runs the test.
    masked = [f"--volume=/dev/null:/etc/systemd/system/{unit}" for unit in ("systemd-sysctl.service", "systemd-binfmt.service")]
    with container("--env=container=docker", "--tmpfs=/run", "--cgroupns=private", f"--volume={package}:/muster.deb", *masked, DEBIAN,
                   "-c", WRITABLE, "/lib/systemd/systemd", "--unit=basic.target") as shell:
        until(lambda: shell("systemctl is-active basic.target"))
        shell(f"dpkg -i /muster.deb; muster-node install --address 127.0.0.1 --plain-http --engine {engine} | grep systemctl | sh")
        assert shell("systemd-analyze verify muster.service 2>&1") == ""
        until(lambda: shell(USE % ("http://127.0.0.1:8081", 1)))
        adapters = lambda: shell("grep -l 'muster-[a]dapter' /proc/[0-9]*/cmdline || true")
        before = adapters()
        shell("dpkg -i /muster.deb; systemctl restart muster")
        until(lambda: shell(USE % ("http://127.0.0.1:8081", 1)))
        assert (before in adapters()) == (engine == "sandbox"), "sandboxes outlive their node"
        shell("dpkg --purge muster; test -d /var/lib/muster/data")
        assert adapters() == ""


@pytest.mark.slow
def test_compose_on_three_hosts(programs, tmp_path):
    hosts, port, secret = ["127.0.0.1", "127.0.0.2", "127.0.0.3"], free_port([0, 1]), secrets.token_hex(32)
    env = {"MUSTER_IMAGE": NODE, "MUSTER_OPEN_FILES": str(resource.getrlimit(resource.RLIMIT_NOFILE)[1])}
    compose = lambda host, *words: run(tool("docker-compose"), *words, env=env, cwd=tmp_path / host)
    with contextlib.ExitStack() as stack:
        for host in hosts:
            shutil.copytree(DEPLOY / "container", tmp_path / host)
            config = run("docker", "run", "--rm", NODE, "install", "--print", "--address", host, "--members", ",".join(hosts),
                         "--secret-file=peer.secret", "--plain-http", "--http-port", port, "--peer-port", port + 1)
            node = {"privileged": False, "cap_add": CAPABILITIES, "security_opt": UNCONFINED, "entrypoint": ["sh", *START],
                    "command": ["--config=/etc/muster/node.toml"]}
            (tmp_path / host / "compose.override.yaml").write_text(yaml.dump({"services": {"node": node}}).replace("$", "$$"))
            # The three share one network here.
            (tmp_path / host / "node.toml").write_text(config.replace("0.0.0.0", host).replace("/data", f"/{host}"))
            (tmp_path / host / "peer.secret").write_text(secret)
            stack.callback(compose, host, "down", "--volumes")
            stack.callback(compose, host, "run", "--rm", "-T", "node", "remove-sandboxes", "--config=/etc/muster/node.toml")
            stack.callback(compose, host, "stop")
            compose(host, "up", "-d")
        until(lambda: compose(hosts[0], "exec", "-T", "node", "bash", "-ec", USE % (f"http://127.0.0.2:{port}", 3)))


@pytest.mark.slow
def test_the_pods_of_the_manifests_form_a_cluster(programs, tmp_path):
    """Without Kubernetes: containers with the pods' image, names and files."""
    files = next(yaml.safe_load_all((DEPLOY / "container/kubernetes.yaml").read_text()))["data"]
    for name, text in {**files, "peer.secret": secrets.token_hex(32)}.items():
        (tmp_path / name).write_text(text)
    with contextlib.ExitStack() as stack:
        network = run("docker", "network", "create", f"muster-interop-{os.getpid()}").strip()
        stack.callback(run, "docker", "network", "rm", network)
        shells = [stack.enter_context(container(
            f"--network={network}", f"--network-alias=muster-{n}.muster-peers", f"--volume={tmp_path}:/etc/muster:ro",
            f"--volume={tmp_path}:/etc/muster-secret:ro", NODE, *START, f"--config=/etc/muster/muster-{n}.toml")) for n in range(3)]
        until(lambda: shells[0](USE % ("http://muster-2.muster-peers:8081", 3)))
