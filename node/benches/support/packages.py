"""The Python packages of the comparisons. `python3 -m support.packages` installs them in advance, for a run without a network."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from .muster import ROOT

# Muster's client needs httpx. hiredis, httptools and uvloop make the other systems faster.
REQUIREMENTS = ["httpx", "dramatiq[redis]==1.18.0", "celery[redis]==5.5.3", "hiredis", "uvicorn", "httptools", "uvloop"]


def install() -> Path:
    """Lets this process import the packages and Muster's client. Returns the packages' directory, which is kept in BENCH_CACHE."""
    cache = Path(os.environ.get("BENCH_CACHE", ROOT / "target")).resolve()
    directory = cache / f"bench-packages-{sys.implementation.cache_tag}"
    installed = directory / "requirements.txt"
    wanted = "\n".join(REQUIREMENTS)
    if not installed.is_file() or installed.read_text() != wanted:
        shutil.rmtree(directory, ignore_errors=True)
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", directory, *REQUIREMENTS], check=True)
        installed.write_text(wanted)
    if str(directory) not in sys.path:
        sys.path[:0] = [str(ROOT / "client/python"), str(directory)]
    return directory


if __name__ == "__main__":
    print(install())
