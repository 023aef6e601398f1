"""A network from which nothing but loopback addresses can be reached."""

import contextlib
import ctypes
import shutil
import subprocess
from collections.abc import Iterator

import pytest

CLONE_NEWNET = 0x4000_0000


@contextlib.contextmanager
def offline() -> Iterator[None]:
    """Moves this thread, and the processes that it starts, into a new network namespace. Skips the test if it cannot."""
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net", "rb") as original:
        if not shutil.which("ip") or libc.unshare(CLONE_NEWNET) != 0:
            pytest.skip("needs netns: no network namespace can be made")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0
