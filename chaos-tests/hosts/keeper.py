"""An app with a volume, from guest/keeper."""

import secrets
from collections.abc import Callable

from guest import check
from installed import HERE, Node

SIZE_MB = 16


class Keeper:
    def __init__(self, node: Node, has_log: bool = True) -> None:
        self.node, self.has_log = node, has_log

    def deploy(self) -> None:
        """Each deployment is a new version, so it starts a new sandbox."""
        version = secrets.token_hex(4)
        function = self.node.copy(HERE / "guest/keeper")
        if not self.has_log:
            (function / "function.toml").write_text((function / "function.toml").read_text() + 'durability = "snapshot"\n')
        self.node.up(function, "--env", f"VERSION={version}", "--allow", "erase")
        check(self.run("echo $VERSION") == version, "the previous version still serves")

    def run(self, script: str) -> str:
        """The output of a shell script in the app's sandbox."""
        return self.node.cli("invoke", "keeper", "-d", script).strip()

    def mounted_at(self) -> str:
        """The volume's path through a process that has mounted it. It is empty if there is none."""
        lines = self.node.guest.run("grep -sH ' - ext4 /dev/loop' /proc/[0-9]*/mountinfo || true").splitlines()
        if not lines:
            return ""
        process = lines[0].partition("/mountinfo:")[0]
        return f"{process}/root{lines[0].split()[4]}"

    def check_volume(self) -> str:
        """The volume is an image, and holds its size but no more. Returns its device."""
        device, kind = self.run("df --output=source,fstype data | tail -n 1").split()
        check(device.startswith("/dev/loop") and kind == "ext4", f"the volume is on {device} ({kind}), not in an image")
        if self.has_log:
            backing = self.node.guest.run(f"cat /sys/block/{device.removeprefix('/dev/')}/loop/backing_file")
            check("muster-volume-" in backing, f"the volume has no log: its image is {backing}")
        else:
            self.check_reserved(device)
        written = self.run(f"dd if=/dev/zero of=data/big bs=1M count={2 * SIZE_MB} 2>&1 || true; stat -c %s data/big; rm data/big")
        check("No space left on device" in written, f"the volume has no limit:\n{written}")
        check(SIZE_MB - 1 <= int(written.split()[-1]) >> 20 <= SIZE_MB + 2, f"the limit is not {SIZE_MB} MiB:\n{written}")
        return device

    def check_reserved(self, device: str) -> None:
        guest = self.node.guest
        images = f"find {self.node.data_dir}/volumes -type f -name image"
        attached = guest.run(f"{images} -exec losetup --noheadings --output NAME --associated {{}} ';'")
        check(attached == device, f"the volume is on {device}, but the images in the data directory are on `{attached}`")
        reserved_kb = int(guest.run(f"{images} -printf %k"))
        check(reserved_kb >= SIZE_MB << 10, f"only {reserved_kb} KiB of the image are reserved")

    def check_files_survive(self, event: Callable[[], None]) -> None:
        """A file that is written just before the event is there after it."""
        text = secrets.token_hex(8)
        self.run(f"echo {text} >data/note")
        event()
        found = self.run("cat data/note 2>&1 || true")
        check(found == text, f"the volume has `{found}` in place of `{text}`")
