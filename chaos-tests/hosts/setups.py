"""Other ways to set up a node. Each check begins without a node, and removes its own."""

import contextlib
from collections.abc import Iterator

from checks import DROP_INS, check_never_failed
from guest import ADDRESS, SPARE_DISK, check, until
from installed import Node
from keeper import SIZE_MB, Keeper

MOUNT_POINT = "/srv/fast"
# Docker pulls an image that it lacks. Nothing can listen at port 0, whereas a name without a host means a public registry.
BASE_IMAGE = "127.0.0.1:0/debian:base"
NODE_IMAGE = "127.0.0.1:0/muster/node:new"


def upgrade(node: Node) -> None:
    """The steps of upgrade.md lead from 1.1.0 to this release, and keep an app and its volume."""
    guest = node.guest
    keeper = Keeper(node)

    def follow_the_manual() -> None:
        old_version = node.api("cluster")["version"]
        guest.run("muster cluster status; muster cluster backup muster.backup")
        guest.run(f"rm {DROP_INS}/setuid.conf")
        guest.run("apt install --yes /mnt/muster_*.deb; muster-node install --keep-config; systemctl daemon-reload")
        node.restart()
        until("the cluster version rises", lambda: node.api("cluster")["version"] > old_version)

    with own_node(node):
        guest.run("dpkg --install /mnt/old/muster_*.deb")
        printed = node.install()
        # On Debian 13, the unit of 1.1.0 starts no sandbox without this.
        guest.run(f"printf '[Service]\\nAmbientCapabilities=CAP_SETUID\\n' >{DROP_INS}/setuid.conf")
        node.start()
        node.log_in(printed)
        guest.run("cp -r /mnt/guest/keeper .; muster up keeper")
        keeper.check_files_survive(follow_the_manual)
        # The old sandbox has outlived the restart. Only a new one shows that the new unit is enough.
        keeper.check_files_survive(keeper.deploy)
        keeper.check_volume()
        check_never_failed(node)


def host_loss(node: Node) -> None:
    """In a local cluster of three nodes, an app continues with an unsynced write after its node, its server and its files are gone."""
    node.wipe()
    node.guest.run("/mnt/guest/host-loss.sh", 900)


def xfs(node: Node) -> None:
    """A volume works with the data directory on XFS, even if that is full."""
    on_file_system(node, "xfs")


def btrfs(node: Node) -> None:
    """A volume works with the data directory on btrfs, even if that is full and would copy what is overwritten."""
    on_file_system(node, "btrfs")


def container(node: Node) -> None:
    """The node of compose.yaml serves an app with a volume, whose loop device is newer than the container."""
    guest = node.guest
    compose = f"cd compose; MUSTER_IMAGE={NODE_IMAGE} docker compose"
    node.wipe()
    guest.run("cp -a /opt/iptables/* /usr/sbin/; systemctl start docker")
    guest.run(f"docker import /mnt/base.tar {BASE_IMAGE}")
    guest.run(f"docker build -t {NODE_IMAGE} --build-arg BASE={BASE_IMAGE} -f /mnt/container/Dockerfile /mnt/bin")
    guest.run(f"docker image inspect {NODE_IMAGE}")
    guest.run("mkdir -p compose; cd compose; cp /mnt/container/compose.yaml .; (umask 077; openssl rand -hex 32 >peer.secret)")
    options = f"--address {ADDRESS} --members {ADDRESS} --secret-file peer.secret --plain-http"
    guest.run(f"docker run --rm {NODE_IMAGE} install --print {options} >compose/node.toml")
    # The node needs a new loop device once all others are in use.
    old_devices = guest.run("modprobe loop; find /dev -name 'loop[0-9]*'").split()
    guest.run(f"truncate -s 1M busy; for device in {' '.join(old_devices)}; do losetup $device || losetup $device busy; done")
    try:
        guest.run(f"{compose} up -d")
        state = guest.run("docker volume inspect --format '{{.Mountpoint}}' compose_state")
        node.authority = None
        node.data_dir = f"{state}/data"
        node.key = node.await_file(f"{state}/root.key")
        node.await_ready()
        keeper = Keeper(node)
        keeper.deploy()
        device = keeper.check_volume()
        check(device not in old_devices, f"{device} is older than the container")
        keeper.check_files_survive(keeper.deploy)
        node.await_healthy()
    finally:
        node.key = ""
        # The journal is kept with the reports.
        guest.run(f"{compose} logs | systemd-cat --identifier container")
        guest.run(f"{compose} down --volumes")
        guest.run("losetup --noheadings --output NAME --associated busy | xargs -r losetup --detach")


def on_file_system(node: Node, kind: str) -> None:
    guest = node.guest
    guest.run(f"mkfs.{kind} -q -f {SPARE_DISK}; mkdir -p {MOUNT_POINT}; mount -t {kind} {SPARE_DISK} {MOUNT_POINT}")
    try:
        with own_node(node):
            guest.run("cmp -s /mnt/bin/muster-node /usr/bin/muster-node || dpkg --install /mnt/muster_*.deb")
            node.install(f"{MOUNT_POINT}/muster")
            node.start()
            for has_log in (True, False):
                keeper = Keeper(node, has_log)
                keeper.deploy()
                keeper.check_volume()
                keeper.check_files_survive(keeper.deploy)
            overwrite_on_a_full_disk(keeper)
    finally:
        until("the disk is no longer in use", lambda: guest.attempt(f"umount {MOUNT_POINT}")[0] == 0)


def overwrite_on_a_full_disk(keeper: Keeper) -> None:
    """A node exits if it cannot write its store. So the write goes through the sandbox's mount, and not through a request."""
    guest = keeper.node.guest
    blocks = f"bs=1M count={SIZE_MB // 2} conv=notrunc,fsync"
    keeper.run(f"dd if=/dev/zero of=data/file {blocks}")
    wanted = guest.run(f"dd if=/dev/urandom of=random {blocks} status=none; md5sum <random")
    volume = keeper.mounted_at()
    check(volume, "no instance has mounted the volume")
    try:
        code, output = guest.attempt(f"cd {volume}; /mnt/guest/fill.sh {MOUNT_POINT}; dd if=/root/random of=file {blocks}")
    finally:
        guest.run(f"rm -f {MOUNT_POINT}/filler; sync --file-system {MOUNT_POINT} || true")
    check(code == 0, f"an overwrite in the volume fails on a full disk:\n{output}")
    keeper.node.await_ready()
    keeper.node.await_healthy()
    found = keeper.run("dd if=data/file bs=1M iflag=direct status=none | md5sum")
    check(found == wanted, "the app reads something else than was written")


@contextlib.contextmanager
def own_node(node: Node) -> Iterator[None]:
    """The node that is set up inside must be healthy at the end."""
    node.wipe()
    try:
        yield
        node.await_healthy()
    finally:
        node.wipe()
