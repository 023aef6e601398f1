"""Load generators, and what the measured processes use meanwhile."""

import json
import os
import re
import subprocess
from pathlib import Path

from . import report

UNITS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0}


def closed_loop(program, system, cluster, clients, seconds, key_file=None, size=None, only_leader=False, channels=None, warm_up_secs=1):
    """Runs `load`, whose clients each send the next write after the response to the last one."""
    command = [program, "--system", system, "--connections", clients, "--seconds", seconds, "--warmup-seconds", warm_up_secs]
    command += ["--targets", cluster.http[cluster.leader()] if only_leader else ",".join(cluster.http.values())]
    if channels:
        command += ["--channels", channels]
    if key_file:
        command += ["--key-file", key_file]
    if size is not None:
        command += ["--bytes", size]
    done = subprocess.run([str(word) for word in command], check=True, capture_output=True, text=True)
    measured = json.loads(done.stdout)
    if measured["errors"] and system == "etcd":
        raise RuntimeError(f"etcd's rate would be too low, because writes failed: {measured['error']}")
    if measured["errors"]:
        report.say(f"{system}: {measured['errors']} writes failed, such as: {measured['error']}")
    return measured


def wrk(url, key, connections, seconds, body_bytes=0):
    """Requests per second, and latencies in microseconds. Fails if any request failed."""
    command = ["wrk", "--threads", "1", "--connections", str(connections), "--duration", f"{seconds}s", "--latency"]
    if key:
        command += ["--header", f"Authorization: Bearer {key}"]
    if body_bytes:
        command += ["--script", Path(__file__).with_name("post.lua")]
    text = subprocess.run([*command, url, str(body_bytes)], check=True, capture_output=True, text=True).stdout
    if re.search(r"Non-2xx or 3xx responses|Socket errors", text):
        raise RuntimeError(f"requests to {url} failed:\n{text}")
    quantile = {}
    for percent, value, unit in re.findall(r"^\s+(\d+)%\s+([\d.]+)(us|ms|s|m) *$", text, re.M):
        quantile[int(percent)] = float(value) * UNITS[unit]
    return {
        "per_second": float(re.search(r"Requests/sec:\s+([\d.]+)", text).group(1)),
        "requests": int(re.search(r"(\d+) requests in", text).group(1)),
        "p50_us": round(quantile[50] * 1e6, 1),
        "p99_us": round(quantile[99] * 1e6, 1),
    }


def download(url, key, size):
    """Receives `size` bytes and returns the rate in MiB/s."""
    return curl([f"{url}?bytes={size}", "--output", "/dev/null"], key, size, "size_download")


def upload(url, key, file):
    """Sends a file and returns the rate in MiB/s."""
    arguments = [url, "--upload-file", file, "--header", "Expect:", "--output", "/dev/null"]
    return curl(arguments, key, file.stat().st_size, "size_upload")


def curl(arguments, key, size, moved):
    command = ["curl", "--silent", "--show-error", "--fail", "--write-out", f"%{{{moved}}} %{{time_total}}"]
    if key:
        command += ["--header", f"Authorization: Bearer {key}"]
    ran = subprocess.run([*command, *arguments], capture_output=True, text=True)
    if ran.returncode != 0:
        raise RuntimeError(f"curl {arguments[0]}: {ran.stderr}")
    count, seconds = ran.stdout.split()
    if int(count) != size:
        raise RuntimeError(f"{arguments[0]}: {count} of {size} bytes arrived")
    return round(size / 2**20 / float(seconds))


def cpu_secs(pids):
    """The user and system time that processes have used."""
    total = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        total += int(fields[11]) + int(fields[12])
    return total / os.sysconf("SC_CLK_TCK")
