"""An app whose volume is open and gets one more file at each check, for rolling_upgrade.py."""

import io
import random
import tarfile
from pathlib import PurePosixPath

from nodes import Node, check, until

# A request is a file's name on one line and then its content. An empty request returns all files as a tar.
SCRIPT = 'if read -r name; then mkdir -p "$(dirname "data/$name")" && cat >"data/$name"; else tar -c -C data .; fi'
SPEC = {
    "command": ["sh", "-c", SCRIPT],
    "protocol": "stdio",
    "memory_mb": 16,
    "cpu_millis": 100,
    "scaling": {"min": 1, "max": 1},
    "volumes": [{"name": "data", "path": "data", "size_mb": 16}],
}
# A snapshot stores the last one in several blocks.
SIZES = {"empty": 0, "a directory/café": 100, "large": 1_500_000}
ADDED_BYTES = 5000


class Volume:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.files: dict[str, bytes] = {}

    def create(self) -> None:
        self.node.call("PUT", "/v1/functions/files", SPEC)
        for name, size in SIZES.items():
            self.write(name, size)

    def write(self, name: str, size: int) -> None:
        content = random.Random(name).randbytes(size)
        self.node.call("POST", "/function/files", f"{name}\n".encode() + content)
        self.files[name] = content

    def verify(self) -> None:
        """Checks the files that the app sees and those of a snapshot. Then it adds a file that only the open volume has."""
        self.compare("the volume", self.node.call("POST", "/function/files").body)
        [volume] = self.node.get("/v1/volumes?function=files")
        path = f"/v1/volumes/{volume['id']}"
        self.node.call("POST", f"{path}/snapshots")
        until(lambda: not self.node.get(path)["snapshot_due"], "the snapshot is stored")
        self.compare("the volume's snapshot", self.node.call("GET", f"{path}/content").body)
        self.write(f"added/{len(self.files)}", ADDED_BYTES)

    def compare(self, what: str, tar: bytes) -> None:
        found = files_of(tar)
        wrong = sorted(name for name in found.keys() | self.files.keys() if found.get(name) != self.files.get(name))
        check(not wrong, f"in {what}, these files are missing, changed or unexpected: {wrong}")


def files_of(tar: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(tar), encoding="utf-8") as archive:
        return {str(PurePosixPath(entry.name)): file.read() for entry in archive if (file := archive.extractfile(entry))}
