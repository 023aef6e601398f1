"""Does for a Django project what `runserver` or a web server would do. MUSTER_DJANGO lists the parts that are wanted."""

# Old projects run this with Python 3.6.
import fcntl
import logging
import os
import tempfile
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any

PARTS = os.environ.get("MUSTER_DJANGO", "").replace(",", " ").split()


def django(module: str) -> Any:
    """Most of Django cannot be imported until its settings are complete."""
    return import_module(f"django.{module}")


def is_of_visitor(record: logging.LogRecord) -> bool:
    """The startup probe names the instance's address. As an error, that would be mailed to ADMINS at each start."""
    return getattr(getattr(record, "request", None), "path", "") != "/.well-known/muster-probe"


def complete(settings: Any) -> None:
    unknown = set(PARTS) - {"hosts", "static", "media", "sqlite"}
    if unknown:
        raise ValueError(f"MUSTER_DJANGO has {', '.join(unknown)}, but its parts are hosts, static, media and sqlite")
    if "hosts" in PARTS:
        own = filter(None, os.environ.get("MUSTER_HOSTS", "").split(","))
        settings.ALLOWED_HOSTS = [*settings.ALLOWED_HOSTS, *own, ".localhost", "127.0.0.1"]
        logging.getLogger("django.security.DisallowedHost").addFilter(is_of_visitor)
    middleware = list(settings.MIDDLEWARE or [])
    if "static" in PARTS and not (settings.STATIC_ROOT and any("whitenoise" in name for name in middleware)):
        middleware.insert(0, f"{__name__}.static_files")
    if "media" in PARTS:
        if not settings.MEDIA_ROOT:
            raise ValueError("MUSTER_DJANGO has media, but the settings have no MEDIA_ROOT")
        middleware.insert(0, f"{__name__}.media_files")
    # The last one is created first, so WhiteNoise finds what it collects.
    settings.MIDDLEWARE = [*middleware, f"{__name__}.prepare"]


def prepare(_: Any) -> None:
    """A middleware only in order to run when a server starts, and not for management commands."""
    # An image's user may have no home directory.
    home = Path.home() if os.access(Path.home(), os.W_OK) else Path(tempfile.gettempdir())
    # The lock is for a server with several workers. The thread is for one with an event loop, in which Django refuses queries.
    with (home / ".muster-django.lock").open("w") as lock, ThreadPoolExecutor() as pool:
        fcntl.flock(lock, fcntl.LOCK_EX)
        pool.submit(prepare_files).result()
    raise django("core.exceptions").MiddlewareNotUsed


def prepare_files() -> None:
    run, connections = django("core.management").call_command, django("db").connections
    if "sqlite" in PARTS and connections["default"].vendor == "sqlite":
        run("migrate", interactive=False, run_syncdb=True, verbosity=0)
        connections.close_all()
    root = django("conf").settings.STATIC_ROOT
    if "static" in PARTS and root and django("apps").apps.is_installed("django.contrib.staticfiles"):
        storage = django("contrib.staticfiles.storage").staticfiles_storage
        is_collected = any(Path(root).glob(getattr(storage, "manifest_name", "[!.]*")))
        if not is_collected and isinstance(storage, django("core.files.storage").FileSystemStorage):
            try:
                run("collectstatic", interactive=False)
            except (OSError, ValueError) as error:
                print(f"collectstatic failed, so static files may be missing: {error}")


def static_files(get_response: Any) -> Any:
    settings = django("conf").settings

    def respond(request: Any) -> Any:
        prefix = settings.STATIC_URL
        is_static = prefix and request.method in ("GET", "HEAD") and request.path.startswith(prefix)
        file = find(request.path[len(prefix) :], settings.STATIC_ROOT) if is_static else None
        if not file:
            return get_response(request)
        response = django("views.static").serve(request, file.name, document_root=str(file.parent))
        response["Cache-Control"] = "no-cache"
        return response

    return respond


def media_files(get_response: Any) -> Any:
    settings = django("conf").settings

    def respond(request: Any) -> Any:
        prefix = settings.MEDIA_URL
        is_media = prefix and request.method in ("GET", "HEAD") and request.path.startswith(prefix)
        file = find_in(request.path[len(prefix) :], settings.MEDIA_ROOT) if is_media else None
        if not file:
            return get_response(request)
        response = django("views.static").serve(request, file.name, document_root=str(file.parent))
        # An uploaded page must not act as the site.
        response["Content-Security-Policy"] = "sandbox"
        response["X-Content-Type-Options"] = "nosniff"
        return response

    return respond


def is_public(path: str) -> bool:
    return not any(part[:1] in ("", ".") or part == "function.toml" for part in path.split("/"))


def find_in(path: str, root: "str | None") -> "Path | None":
    # A root that is the project itself has its code and its database.
    if root and is_public(path) and os.path.isfile(Path(root, path)) and not Path(root, "manage.py").exists():
        return Path(root, path)
    return None


def find(path: str, root: "str | None") -> "Path | None":
    if not is_public(path):
        return None
    found = find_in(path, root) or django("contrib.staticfiles.finders").find(path)
    return Path(found) if found and os.path.isfile(found) else None
