"""Each application in runtime/examples deploys with one `muster up`, serves, takes a change, and survives the loss of its node."""

import hashlib
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from npm_registry import PACKAGES, npm_registry
from offline import offline
from postgres import postgres_server
from support import ROOT, Cluster, lacks, need_docker, run, tool, until

slow = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with offline(), Cluster(tmp_path_factory.mktemp("gallery")) as started:
        yield started


class Example:
    def __init__(self, cluster, name, folder):
        self.cluster, self.name, self.folder = cluster, name, folder / name
        shutil.copytree(ROOT / "runtime/examples" / name, self.folder)

    def edit(self, file, old, new):
        text = (self.folder / file).read_text()
        assert old in text
        (self.folder / file).write_text(text.replace(old, new))

    def up(self):
        began = time.monotonic()
        self.cluster.cli("up", self.folder)
        print(f"{self.name}: muster up took {time.monotonic() - began:.1f} s")

    def http(self, path="/", method="GET", **options):
        return self.cluster.http(method, f"/function/{self.name}{path}", **options)

    def change_and_kill(self, file):
        """`file` has the greeting."""
        assert "Hello" in self.http().text
        self.edit(file, "Hello", "Howdy")
        self.up()
        answer = self.http()
        assert "Howdy" in answer.text
        node = int(answer.headers["Muster-Node"])
        self.cluster.dev("kill", node)
        until(lambda: "Howdy" in self.http(node=node % 3 + 1).text)


@pytest.fixture
def example(request, cluster, tmp_path):
    """A copy of the example that the test's name ends with."""
    name = request.node.name.split("_")[-1]
    yield Example(cluster, name, tmp_path)
    cluster.dev("up")
    for function in (name, f"{name}-worker"):
        cluster.http("DELETE", f"/v1/functions/{function}?force=true")


@pytest.fixture
def npm(cluster, monkeypatch, tmp_path):
    tool("npm")
    if not PACKAGES.exists():
        lacks("apt-get", "the npm packages come from Debian")
    with npm_registry() as url:
        monkeypatch.setenv("npm_config_registry", url)
        monkeypatch.setenv("npm_config_cache", str(tmp_path / "npm-cache"))
        yield


@pytest.fixture
def postgres(cluster):
    with postgres_server("visits") as port:
        yield port


def test_fastapi(example):
    example.up()
    content = os.urandom(20_000_000)
    answer = example.http("/files", "POST", files={"file": ("a.bin", content)})
    assert answer.json() == {"name": "a.bin", "size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
    example.change_and_kill("main.py")


def test_flask(example):
    example.up()
    seen = example.http("/static/style.css").headers
    example.edit("static/style.css", "teal", "navy")
    example.up()
    for condition in [{"If-None-Match": seen["ETag"]}, {"If-Modified-Since": seen["Last-Modified"]}]:
        assert "navy" in example.http("/static/style.css", headers=condition).text
    example.change_and_kill("app.py")


@slow
def test_django(example, cluster, postgres):
    if cluster.engine != "sandbox":
        lacks("sandbox", "this host allows none")
    cluster.cli("service", "set", "db", f"127.0.0.1:{postgres}")
    cluster.cli("secret", "set", "django-key", input="k" * 50)
    example.edit("function.toml", "5432", str(postgres))
    example.up()
    assert [example.http().json()["visits"] for _ in range(2)] == [1, 2]
    # Django imports its views at the first request, so a migration notices this, but a start does not.
    example.edit("function.toml", "release =", "# release =")
    example.edit("visits/views.py", "import Visit", "import Vist")
    with pytest.raises(AssertionError, match="responds with 500"):
        example.up()
    assert example.http().json()["visits"] == 3
    example.edit("visits/views.py", "import Vist", "import Visit")
    example.change_and_kill("visits/views.py")


@slow
def test_pandas(example):
    example.up()
    assert example.http("/totals", "POST", data="region,amount\nnorth,1\nsouth,5\nnorth,2\n").json() == {"north": 3, "south": 5}
    example.change_and_kill("app.py")


@slow
def test_onnx(example, monkeypatch):
    if not Path(sys.prefix, "model/model.onnx").exists():
        lacks("onnx-model", "it was not downloaded")
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    example.up()
    cat, kitten, invoice = (example.http(f"/embedding?text={text}").json() for text in ["a cat", "a kitten", "an invoice"])
    near, far = (sum(a * b for a, b in zip(cat, other, strict=True)) for other in (kitten, invoice))
    assert len(cat) == 384 and near > far + 0.3
    example.change_and_kill("main.py")


@slow
def test_express(example, npm):
    example.up()
    assert example.http("/sum", "POST", json=[1, 2, 3]).json() == {"sum": 6}
    example.change_and_kill("app.js")


@slow
def test_typescript(example, npm):
    example.up()
    example.change_and_kill("src/server.ts")


def test_java(example):
    tool("javac")
    example.up()
    assert "TLSv1.3" in example.http().text
    example.change_and_kill("App.java")


@slow
def test_go(example):
    tool("go")
    example.up()
    example.change_and_kill("main.go")


@slow
def test_nginx(example, cluster):
    need_docker()
    if cluster.engine != "sandbox":
        lacks("sandbox", "this host allows none")
    if not run("docker", "images", "--quiet", "example-debian-nginx"):
        lacks("nginx-image", "it was not made")
    # Entry points of many images do this.
    as_another_user = "useradd app && su app -c id && exec nginx -g 'daemon off;'"
    try:
        example.up()
        example.edit("Dockerfile", 'CMD ["nginx", "-g", "daemon off;"]', f"CMD {as_another_user}")
        example.change_and_kill("index.html")
    finally:
        subprocess.run(["docker", "rmi", "example-nginx"], capture_output=True, check=False)
