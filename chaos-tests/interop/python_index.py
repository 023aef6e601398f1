"""Two indexes of Python packages on loopback, and a build backend that needs none."""

import base64
import contextlib
import functools
import http.server
import io
import json
import threading
from pathlib import Path

from support import zip_of

PASSWORD = "open@sesame"
BUILD_SYSTEM = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
# Its wheel is ready in the project's directory.
BACKEND = """import glob, os, shutil
def build_wheel(to, config_settings=None, metadata_directory=None):
    return os.path.basename(shutil.copy(glob.glob("*.whl")[0], to))
"""


def wheel(folder, name, version, requires=(), files=None):
    """Its module knows the version and the index, and is also a program."""
    info, needs = f"{name}-{version}.dist-info", "".join(f"Requires-Dist: {line}\n" for line in requires)
    files = {
        f"{name}.py": f"WHO = '{version} {folder.parent.name}'\ndef main(): print(WHO)",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
        f"{info}/RECORD": "",
        **(files or {}),
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in files)
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}-{version}-py3-none-any.whl").write_bytes(zip_of(files))


class Handler(http.server.SimpleHTTPRequestHandler):
    def send_head(self):
        login = "Basic " + base64.b64encode(f"ada:{PASSWORD}".encode()).decode()
        if self.path.startswith("/private") and self.headers["Authorization"] != login:
            return self.send_error(401)
        return super().send_head()

    def list_directory(self, path):
        """Distributions whose names begin with `dated` have dates: version 1 is from 2021, and 2 from 2022."""
        if not Path(path).name.startswith("dated"):
            return super().list_directory(path)
        files = [
            {"filename": file.name, "url": file.name, "hashes": {}, "upload-time": f"202{file.name.split('-')[1]}-01-01T00:00:00Z"}
            for file in Path(path).iterdir()
        ]
        body = json.dumps({"meta": {"api-version": "1.0"}, "name": Path(path).name, "files": files}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/vnd.pypi.simple.v1+json")
        self.end_headers()
        return io.BytesIO(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serve(folder):
    """Yields the URL of the folder. Its `private` needs a login."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Handler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
