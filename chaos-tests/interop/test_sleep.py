"""Sleep and idle pauses harm neither the watchdogs of servers nor work that goes on after a response."""

import contextlib
import time

import pytest
from offline import offline
from postgres import postgres_server
from support import Cluster, need_docker, until

pytestmark = pytest.mark.slow

SLEEPS = "scaling.sleep_after_ms = 300\n"
SERVE = """
def app(request, respond):
    respond("200 OK", [])
    return [str(handle(request["PATH_INFO"][1:])).encode()]
if __name__ == "__main__":
    import os, wsgiref.simple_server
    wsgiref.simple_server.make_server(os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"]), app).serve_forever()
"""
TASKS = """import subprocess, sys, threading, time
ended = {}
def compute():
    end = time.time() + 3
    while time.time() < end: pass
def tick():
    while True: time.sleep(0.05)
threading.Thread(target=tick).start()
child = [sys.executable, "-c", "import threading; threading.Event().wait(3)"]
tasks = {"compute": compute, "wait": lambda: time.sleep(3), "child": lambda: subprocess.run(child)}
def handle(name):
    if name in tasks:
        threading.Thread(target=lambda: (tasks.pop(name)(), ended.update({name: time.time()}))).start()
    return ended.get(name, "inf")
"""
SUPERVISOR = """import mmap, os, threading, time
beat = memoryview(mmap.mmap(-1, 8)).cast("d")
beat[0] = time.monotonic()
if worker := os.fork():
    while time.monotonic() - beat[0] < 3: time.sleep(0.1)
    os.kill(worker, 9)
    os._exit(1)
def heart():
    while True:
        time.sleep(0.5)
        sum(range(20_000))
        beat[0] = time.monotonic()
threading.Thread(target=heart).start()
def handle(_): time.sleep(0.3)
"""
LOCKER = """import os, threading, time, psycopg
db = psycopg.connect(f"postgres://postgres@{os.environ['MUSTER_SERVICE_DB']}/shop")
db.execute("create table stock as select 1 as items")
db.commit()
ended = ["inf"]
def handle(path):
    if path == "lock":
        db.execute("select * from stock for update")
        threading.Timer(4, lambda: (db.commit(), ended.append(time.time()))).start()
    return ended[-1]
"""


@pytest.fixture
def cluster(request, tmp_path):
    """The parameter is the engine."""
    if request.param == "docker":
        need_docker()
    network = contextlib.nullcontext() if request.param == "docker" else offline()
    with (
        network,
        Cluster(tmp_path, nodes=1, engine=request.param, empty=True) as started,
    ):
        yield started


def on(*engines):
    return pytest.mark.parametrize("cluster", engines, indirect=True)


def deploy(cluster, code, settings=SLEEPS, command=("python3", "app.py"), files=None):
    project = cluster.folder / "app"
    project.mkdir()
    settings = f"name = 'app'\ncommand = {list(command)}\nmemory_mb = 256\n{settings}"
    for name, text in {
        "function.toml": settings,
        "app.py": code + SERVE,
        **(files or {}),
    }.items():
        (project / name).write_text(text)
    cluster.cli("up", project)


def get(cluster, path=""):
    response = cluster.http("GET", f"/function/app/{path}")
    assert response.status_code == 200, response.text
    return response


def await_sleep(cluster, sleeping=True):
    """Returns a time at which it was asleep."""
    until(
        lambda: (
            [
                it.get("sleeping", False)
                for it in cluster.api("GET", "/v1/instances?function=app")
            ]
            == [sleeping]
        )
    )
    return time.time()


def survives_sleep(cluster):
    """For a server whose watchdog allows three seconds."""
    first = get(cluster).headers["Muster-Instance"]
    for _ in range(2):
        await_sleep(cluster)
        time.sleep(4)
        headers = get(cluster).headers
        assert (headers["Muster-Instance"], headers["Muster-Wake"]) == (first, "true")
    await_sleep(cluster)


@on("sandbox", "process", "docker")
def test_a_task_ends_before_its_instance_sleeps(cluster):
    deploy(cluster, TASKS)
    for task in ("compute", "wait", "child"):
        get(cluster, task)
        await_sleep(cluster, sleeping=False)
        asleep_at = await_sleep(cluster)
        assert float(get(cluster, task).text) < asleep_at, task
    until(
        lambda: cluster.api("GET", "/v1/usage?by=total")[0]["instance_ms"] >= 9000,
        "the tasks are charged as time awake",
    )


def test_a_task_ends_before_an_idle_pause(tmp_path):
    with (
        offline(),
        Cluster(
            tmp_path, "agent.pause_idle_after_ms = 300", nodes=1, empty=True
        ) as cluster,
    ):

        def is_paused():
            lines = cluster.http("GET", "/metrics").text.splitlines()
            total = {
                it: sum(
                    float(line.split()[-1])
                    for line in lines
                    if line.startswith(f"muster_instances_{it}_total")
                )
                for it in ("paused", "resumed")
            }
            return total["paused"] > total["resumed"]

        deploy(cluster, TASKS, settings="")
        get(cluster, "wait")
        until(is_paused)
        paused_at = time.time()
        assert float(get(cluster, "wait").text) < paused_at


@on("sandbox")
def test_a_row_lock_keeps_an_instance_awake_and_an_idle_connection_does_not(cluster):
    with postgres_server("shop") as port:
        cluster.cli("service", "set", "db", f"127.0.0.1:{port}")
        deploy(
            cluster,
            LOCKER,
            SLEEPS + "services = ['db']",
            files={"requirements.txt": "psycopg[binary]"},
        )
        get(cluster, "lock")
        await_sleep(cluster, sleeping=False)
        asleep_at = await_sleep(cluster)
        assert float(get(cluster).text) < asleep_at


@on("sandbox", "process", "docker")
def test_workers_wake_before_their_supervisor(cluster):
    deploy(cluster, SUPERVISOR)
    survives_sleep(cluster)


@on("sandbox", "process")
def test_gunicorn_behind_a_start_script_keeps_its_workers(cluster):
    files = {
        "requirements.txt": "gunicorn",
        "start.sh": "python3 -m gunicorn --workers 3 --timeout 3 app:app\n",
    }
    deploy(
        cluster,
        "import time\ndef handle(_): time.sleep(0.3)",
        command=["sh", "start.sh"],
        files=files,
    )
    survives_sleep(cluster)
    assert cluster.cli("logs", "app").count("Booting worker") == 3


@on("sandbox")
def test_uvicorn_sleeps_although_it_pings_its_workers(cluster):
    command = [
        "sh",
        "-c",
        "python3 -m uvicorn app:app --interface wsgi --host 0.0.0.0 --port $PORT --workers 2 --timeout-worker-healthcheck 3",
    ]
    deploy(
        cluster,
        "import time\ndef handle(_): time.sleep(0.3)",
        # A slow start would get a second instance.
        settings=f"{SLEEPS}\nscaling.max = 1",
        command=command,
        files={"requirements.txt": "uvicorn"},
    )
    survives_sleep(cluster)
    assert cluster.cli("logs", "app").count("Started server process") == 2
