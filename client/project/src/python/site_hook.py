"""Python imports this at its start. It connects the installed dependencies, which versions share, with the project."""

import os
import site
import sys

CERTIFICATES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")


def connect() -> None:
    try:
        with open(os.path.join(sys.prefix, ".project"), "rb") as file:
            project = os.fsdecode(file.read())
    except OSError:
        # Without the virtual environment, PYTHONPATH has led here.
        packages = os.path.dirname(os.path.abspath(__file__))
        project = os.getcwd() if os.name == "nt" else os.path.dirname(packages)
        os.environ["PATH"] = os.path.join(packages, "bin") + os.pathsep + os.environ.get("PATH", os.defpath)
    site.addsitedir(os.path.join(project, ".muster", "site"))
    # A relative PYTHONPATH still works after a change of the directory.
    for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep):
        path = os.path.normpath(os.path.join(project, entry))
        if entry and path not in sys.path and not sys.flags.ignore_environment:
            sys.path.append(path)
    # A packed interpreter would look for these where it was installed.
    if os.path.basename(sys.base_prefix) == ".python":
        os.environ.setdefault("PYTHONTZPATH", "/usr/share/zoneinfo")
        for bundle in filter(os.path.exists, CERTIFICATES):
            os.environ.setdefault("SSL_CERT_FILE", bundle)


connect()
