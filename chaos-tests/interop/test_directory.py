"""An application changes its own directory, on each engine."""

import contextlib
import sqlite3

import pytest
from support import Cluster, need_docker

pytestmark = pytest.mark.slow

APP = """import os, shutil, sqlite3
os.makedirs("instance/logs")
os.rename("data", "instance/data")
shutil.rmtree("cache")
os.mkdir("cache")
with open("cache/large", "wb") as file:
    for _ in range(int(os.environ.get("MB", 1))):
        file.write(bytes(1 << 20))
db = sqlite3.connect("instance/data/shop.db", isolation_level=None)
db.execute("pragma journal_mode = wal")
db.execute("insert into orders default values")
print(db.execute("select count(*) from orders").fetchone()[0], *os.listdir("cache"), end="")
"""


@pytest.mark.parametrize("engine", ["sandbox", "process", "docker"])
def test_each_instance_changes_its_own_copy_of_a_shipped_database(engine, tmp_path):
    if engine == "docker":
        need_docker()
    project = tmp_path / "shop"
    for directory in ("data", "cache"):
        (project / directory).mkdir(parents=True)
    (project / "cache/stale").touch()
    (project / "app.py").write_text(APP)
    with contextlib.closing(sqlite3.connect(project / "data/shop.db")) as db:
        db.executescript("create table orders (id); insert into orders default values")
    more_than_memory = "disk_mb = 128\nenv.MB = '100'" if engine == "sandbox" else ""
    with Cluster(tmp_path, nodes=1, engine=engine, empty=True) as cluster:
        for name, more in [("first", ""), ("second", more_than_memory)]:
            settings = f"name = '{name}'\ncommand = ['python3', 'app.py']\nprotocol = 'stdio'\nmemory_mb = 96\n{more}"
            (project / "function.toml").write_text(settings)
            cluster.cli("up", project)
            assert cluster.invoke(name) == (200, "2 large")
