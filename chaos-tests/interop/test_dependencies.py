"""What `muster up` makes of a project's dependencies and interpreters, with the real pip, uv and npm."""

import json
import os
import subprocess
import uuid
from pathlib import Path
from urllib.parse import quote

import pytest
from python_index import BACKEND, BUILD_SYSTEM, PASSWORD, serve, wheel
from support import BIN, Cluster, lacks, need_docker, run, tool

# `run.sh` installs conda-forge's Python 3.14 and Node 22 there.
INTERPRETERS = Path(os.environ.get("MUSTER_TEST_INTERPRETERS", "/nonexistent"))
PROJECT = '[project]\nname = "shop"\nversion = "1"\ndependencies = ["own", "common"]\n'
MODERN = "Metadata-Version: 2.1\nName: modern\nVersion: 1\nRequires-Python: >=3.14\n"
UV_INDEX = '[[tool.uv.index]]\nname = "ours"\nurl = "{url}/private"\n'
BOUND = '[tool.uv.sources]\nown.index = "ours"\n' + UV_INDEX + "explicit = true\n"
POETRY = """[tool.poetry]
dependencies = {{ own = {{ version = "*", source = "ours" }}, common = "*" }}
source = [{{ name = "ours", url = "{url}/private", priority = "explicit" }}]"""
PIPFILE = """source = [{{ name = "public", url = "{url}/public" }}, {{ name = "ours", url = "{login}/private" }}]
packages = {{ own = {{ version = "*", index = "ours" }}, common = "*" }}"""

on_all_engines = pytest.mark.parametrize("cluster", [None, "process", "docker"], indirect=True)


@pytest.fixture(scope="module")
def cluster(request, tmp_path_factory):
    engine = getattr(request, "param", None)
    if engine == "docker":
        need_docker()
    with Cluster(tmp_path_factory.mktemp("cluster"), nodes=1, engine=engine, empty=True) as started:
        yield started


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    top = tmp_path_factory.mktemp("indexes")
    for path, version in [("private/own", 1), ("public/own", 2), ("private/common", 3), ("public/common", 1)]:
        wheel(top / path, Path(path).name, version)
    wheel(top / "public/marked", "marked", 1, ["own ; python_version >= '3.14'", "common ; python_version < '3.14'"])
    wheel(top / "public/gunicorn", "gunicorn", 20, files={"gunicorn.py": "import pkg_resources\ndef main(): print('serves')"})
    wheel(top / "public/setuptools", "setuptools", 80, files={"pkg_resources/__init__.py": ""})
    wheel(top / "public/modern", "modern", 1, files={"modern-1.dist-info/METADATA": MODERN})
    wheel(top / "public/datedlib", "datedlib", 1, files={"datedlib/__init__.py": "REMOVED = WHO = '1'\ndef main(): print(WHO)"})
    wheel(top / "public/datedlib", "datedlib", 2)
    for name, code in [("datedgood", "import datedlib"), ("datedold", "from datedlib import REMOVED"), ("datedbad", "import absent")]:
        wheel(top / "public" / name, name, 1, ["datedlib"], {f"{name}.py": code})
    with serve(top) as served:
        yield served


class Desk:
    """A developer's machine that reaches only the test's indexes, and has no other interpreters."""

    def __init__(self, cluster, folder, url):
        self.cluster, self.folder, self.name = cluster, folder, uuid.uuid4().hex
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("PIP_", "UV_"))}
        self.env.update(
            MUSTER_URL=cluster.url(), MUSTER_KEY=cluster.key, NO_PROXY="127.0.0.1", npm_config_offline="true",
            PIP_CONFIG_FILE=os.devnull, PIP_INDEX_URL=f"{url}/public", PIP_NO_CACHE_DIR="1",
            UV_DEFAULT_INDEX=f"{url}/public", UV_NO_CACHE="1", UV_PYTHON_DOWNLOADS="never", UV_PYTHON_INSTALL_DIR=f"{folder}/uv",
            UV_INDEX_OURS_USERNAME="ada", UV_INDEX_OURS_PASSWORD=PASSWORD, PYENV_ROOT=f"{folder}/none", NVM_DIR=f"{folder}/none",
        )

    def install(self, name, program):
        (self.folder / "bin").mkdir(exist_ok=True)
        (self.folder / "bin" / name).symlink_to(program)
        self.env["PATH"] = f"{self.folder}/bin:{self.env['PATH']}"

    def write(self, files):
        for name, text in files.items():
            (self.folder / "app" / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / "app" / name).write_text(text if isinstance(text, str) else json.dumps(text))

    def up(self, command, files, settings="", works=True):
        """The lines that the command prints. What `muster up` has said is in `said`."""
        command = json.dumps(["sh", "-c", f"exec 2>&1; {command}; true"] if isinstance(command, str) else command)
        self.write({"function.toml": f'name = "{self.name}"\nprotocol = "stdio"\ncommand = {command}\n{settings}', **files})
        done = subprocess.run([BIN / "muster", "up", self.folder / "app"], env=self.env, capture_output=True, text=True, check=False)
        self.said = done.stderr
        assert (done.returncode == 0) == works, self.said
        return works and self.cluster.invoke(self.name)[1].splitlines()


@pytest.fixture
def desk(cluster, tmp_path, url):
    made = Desk(cluster, tmp_path, url)
    yield made
    cluster.http("DELETE", f"/v1/functions/{made.name}")


@pytest.fixture(params=["pip", "uv"])
def installer(request, desk):
    if request.param == "uv":
        desk.install("uv", tool("uv"))


def interpreter(name):
    return INTERPRETERS / name if (INTERPRETERS / name).exists() else lacks("interpreters", "conda-forge's builds are not installed")


@on_all_engines
def test_the_project_is_installed_in_a_virtual_environment(desk):
    code = """import importlib.metadata as m, os, subprocess, sys, sysconfig, common
def main():
    assert os.environ["VIRTUAL_ENV"] == sys.prefix != sys.base_prefix
    assert common.__file__.startswith(sysconfig.get_path("purelib"))
    subprocess.run([sys.executable, "-Ic", "import common, shop"], cwd="/", env={}, check=True)
    subprocess.run(["python", "-c", "import extra"], cwd="/", check=True)
    print(m.version("shop"), *m.entry_points(group="tills").names)
"""
    project = PROJECT + 'scripts.shop = "shop:main"\nentry-points.tills.cash = "shop"'
    files = {"requirements.txt": "-e .", "pyproject.toml": project, "src/shop.py": code, "lib/extra.py": "", "shop/notes": ""}
    settings = 'build = "shop >built"\nenv = { PYTHONPATH = "lib", PATH = "/usr/bin:/bin" }'
    assert desk.up("cat built; cd /; shop", files, settings) == ["1 cash", "1 cash"]
    assert desk.up(["shop"], {"pyproject.toml": project.replace('"1"', '"2"')}, settings) == ["2 cash"]
    assert "already has the dependencies" in desk.said


@pytest.mark.parametrize(("file", "text", "common"), [
    pytest.param("pyproject.toml", PROJECT + BOUND, "1 public", id="uv-explicit"),
    pytest.param("pyproject.toml", PROJECT + UV_INDEX, "3 private", id="uv-first"),
    pytest.param("pyproject.toml", POETRY, "1 public", id="poetry"),
    pytest.param("Pipfile", PIPFILE, "1 public", id="pipenv"),
    pytest.param("requirements.txt", "--extra-index-url {login}/private\nown\ncommon<3", "1 public", id="extra"),
    pytest.param("requirements.txt", "-i {login}/private\nown\ncommon", "3 private", id="only"),
])
def test_a_private_package_comes_from_its_index_and_the_login_stays_here(desk, installer, url, file, text, common):
    text = text.format(url=url, login=url.replace("//", f"//ada:{quote(PASSWORD)}@"))
    assert desk.up("own; common; grep -Rl 's[e]same' .", {file: text}) == ["1 private", common]


def test_an_index_that_refuses_is_not_skipped(desk, url):
    desk.env["UV_INDEX_OURS_PASSWORD"] = "expired"
    desk.up("own", {"pyproject.toml": PROJECT + UV_INDEX.format(url=url)}, works=False)
    assert "returns 401" in desk.said and "expired" not in desk.said


def test_a_member_follows_the_lock_file_that_uv_wrote(desk, installer, url):
    desk.write({
        "../pyproject.toml": '[tool.uv.workspace]\nmembers = ["app", "lib"]\n' + BOUND.format(url=url),
        "pyproject.toml": PROJECT.replace('"own", "common"', '"lib"')
        + '[tool.uv.sources]\nlib.workspace = true\n[dependency-groups]\ndev = ["common"]',
        "../lib/pyproject.toml": '[project]\nname = "lib"\nversion = "1"\ndependencies = ["own"]\n' + BUILD_SYSTEM,
        "../lib/backend.py": BACKEND,
    })
    wheel(desk.folder / "lib", "lib", 1, ["own"])
    assert desk.up("own; ls packages/bin", {}) == ["1 private", "lib", "own"]
    subprocess.run([tool("uv"), "lock"], cwd=desk.folder, env=desk.env, check=True)
    assert desk.up("own; ls packages/bin", {}) == ["1 private", "lib", "own"]
    assert "in uv.lock" in desk.said


def test_a_file_that_differs_from_its_lock_is_refused(desk, installer):
    desk.up("own", {"Pipfile.lock": {"default": {"own": {"version": "==2", "hashes": ["sha256:" + "0" * 64]}}}}, works=False)
    assert "HASHES" in desk.said


def test_dynamic_metadata_comes_from_the_backend(desk, installer):
    wheel(desk.folder / "app", "shop", 7, ["common"])
    project = '[project]\nname = "shop"\ndynamic = ["version", "dependencies"]\n' + BUILD_SYSTEM
    code = "import importlib.metadata as m\ndef main(): print('edited', m.version('shop'))"
    assert desk.up("shop; common", {"pyproject.toml": project, "backend.py": BACKEND, "shop.py": code}) == ["edited 7", "1 public"]


def test_a_script_of_setup_py_is_built_beside_a_requirements_file(desk):
    wheel(desk.folder / "app", "shop", 7)
    files = {"requirements.txt": "common", "pyproject.toml": BUILD_SYSTEM, "backend.py": BACKEND}
    files["setup.py"] = "import setuptools\nsetuptools.setup(entry_points={'console_scripts': ['shop=shop:main']})"
    assert desk.up(["common", "-A", "shop"], files) == ["1 public"]
    assert "building the project itself" not in desk.said
    assert desk.up(["shop"], {"shop.py": "def main(): print('runs')"}) == ["runs"]


def test_an_old_server_that_is_not_listed_runs(desk, installer):
    assert desk.up("gunicorn", {"requirements/production.txt": "common"}) == ["serves"]


@pytest.mark.parametrize(("pin", "is_used", "version"), [
    ("datedold", True, "1"), ("datedold", False, "2 public"), ("datedgood", True, "2 public"), ("datedbad", True, "2 public"),
])
def test_only_a_pin_that_fails_gets_the_dependencies_of_its_time(desk, installer, pin, is_used, version):
    assert desk.up("datedlib", {"requirements.txt": f"{pin}==1", "app.py": f"import {pin}" * is_used}) == [version]
    assert ("may lack security fixes" in desk.said) == (version == "1")


def test_a_missing_version_is_named(desk, installer):
    [version] = desk.up("python -V", {".python-version": "3.29"})
    assert "asks for Python 3.29" in desk.said and f"{version} instead" in desk.said


def test_development_dependencies_alone_need_no_registry(desk):
    assert desk.up("node -p 1+1", {"package.json": {"devDependencies": {"absent": "1"}}}) == ["2"]


def test_a_member_of_an_npm_workspace_gets_the_members_that_it_needs(desk):
    desk.write({
        "../package.json": {"workspaces": ["app", "libs/*"], "scripts": {"prepare": "false"}},
        "../.npmrc": f"//127.0.0.1/:_authToken={PASSWORD}",
        "../libs/a/package.json": {"name": "@shop/a", "version": "1.0.0", "dependencies": {"b": "*"}, "bin": "main.js"},
        "../libs/a/main.js": "#!/usr/bin/env node\nconsole.log(require('b'))",
        "../libs/b/package.json": {"name": "b", "version": "1.0.0"},
        "../libs/b/index.js": "module.exports = 'from b'",
        "package.json": {"name": "app", "dependencies": {"@shop/a": "*"}},
    })
    run(tool("npm"), "install", "--offline", "--package-lock-only", "--ignore-scripts", cwd=desk.folder)
    assert desk.up("a; node -r @shop/a/main -e 0; grep -rl 's[e]same' node_modules/", {}) == ["from b", "from b"]
    assert "stored the dependencies" in desk.said


@pytest.mark.parametrize("is_root", [False, True])
def test_a_member_gets_the_libraries_of_its_workspace_and_is_refused_others(desk, tmp_path_factory, is_root):
    top, member = ("", "api/") if is_root else ("../", "")
    outside = tmp_path_factory.mktemp("outside")
    (outside / "package.json").write_text('{"name": "lib", "version": "1.0.0"}')
    desk.write({
        f"{top}package.json": {"workspaces": [member or "app"]},
        f"{top}vendor/lib/package.json": {"name": "lib", "version": "1.0.0"},
        f"{top}vendor/lib/index.js": "console.log('from lib')",
        f"{member}package.json": {"name": "app", "dependencies": {"lib": "file:../vendor/lib"}},
    })
    assert desk.up("node -r lib -e 0", {}) == ["from lib"]
    path = os.path.relpath(outside, desk.folder / "app" / member)
    desk.up("node -r lib -e 0", {f"{member}package.json": {"name": "app", "dependencies": {"lib": f"file:{path}"}}}, works=False)
    assert "outside the workspace" in desk.said


@pytest.mark.slow
def test_markers_are_those_of_the_nodes(desk, installer):
    if run("python3", "-c", "import sys; print(sys.version_info >= (3, 14))").strip() == "True":
        pytest.skip("needs python-before-3.14: the nodes have the same Python")
    for name in ["python3", "python" + desk.cluster.api("GET", "/v1/platform")["python"]]:
        desk.install(name, interpreter("python") / "bin/python3")
    assert desk.up("ls packages/bin; cat built", {"requirements.txt": "marked"}, 'build = "own >built"') == ["common", "marked", "2 public"]


@pytest.mark.slow
@on_all_engines
def test_a_python_that_the_nodes_lack_is_packed(desk, url):
    desk.install("uv", tool("uv"))
    (desk.folder / "uv").mkdir()
    (desk.folder / "uv/cpython-3.14").symlink_to(interpreter("python"))
    code = """import ctypes, own, sqlite3, ssl, sys, zoneinfo
print(sys.version_info[1], own.WHO, zoneinfo.ZoneInfo("Asia/Tokyo"), bool(ssl.create_default_context().get_ca_certs()))"""
    files = {".python-version": "3.14", "pyproject.toml": PROJECT + BOUND.format(url=url), "a.py": code}
    assert desk.up(["python", "a.py"], files) == ["14 1 private Asia/Tokyo True"]
    assert desk.up(["own"], {"a.py": ""}) == ["1 private"]
    assert "already has the dependencies" in desk.said


@pytest.mark.slow
def test_a_dependency_gets_the_later_python_that_it_needs(desk, installer):
    desk.env["MUSTER_INTERPRETERS"] = str(interpreter("python"))
    assert desk.up("common", {"requirements.txt": "common"}) == ["1 public"]
    assert "trying Python" not in desk.said
    [version] = desk.up("python -V", {"requirements.txt": "modern"})
    assert version.startswith("Python 3.14")
    desk.up("python -V", {"pyproject.toml": '[project]\nname = "shop"\nversion = "1"\nrequires-python = "<3.14"'}, works=False)
    assert "may need Python 3.14 or later" in desk.said


@pytest.mark.slow
def test_a_node_that_the_user_names_is_packed(desk):
    package = {"scripts": {"which": "node -p process.version.slice\\(0,3\\)"}}
    settings = f'interpreters.node = "{interpreter("node")}"\nbuild = "npm run -s which >built"\nmemory_mb = 256'
    assert desk.up("cat built; npm run --offline --no-update-notifier -s which", {"package.json": package}, settings) == ["v22", "v22"]
