"""The job of all systems. It only notes when it was sent and when it started."""

import fcntl
import os
import time

LOG = os.open(os.environ.get("JOB_LOG", os.devnull), os.O_WRONLY | os.O_APPEND)


def handle(event: str, context: object = None) -> None:
    # The benchmark holds the lock while it builds a backlog.
    fcntl.flock(LOG, fcntl.LOCK_SH)
    fcntl.flock(LOG, fcntl.LOCK_UN)
    os.write(LOG, b"%20d %20d\n" % (int(event.split()[0]), time.monotonic_ns()))
