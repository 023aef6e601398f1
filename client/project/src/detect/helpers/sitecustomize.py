"""Lets `muster_django` complete Django's settings, whichever server and settings module the project chooses."""

# Old projects run this with Python 3.6.
import os
import runpy
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import Any


class Loader(SourceFileLoader):
    def exec_module(self, module: Any) -> None:
        super().exec_module(module)
        load, configure = module.Settings.__init__, module.LazySettings.configure

        def load_and_complete(settings: Any, name: str) -> None:
            import muster_django

            load(settings, name)
            muster_django.complete(settings)

        def configure_and_complete(settings: Any, *given: Any, **named: Any) -> None:
            import muster_django

            configure(settings, *given, **named)
            muster_django.complete(settings)

        module.Settings.__init__ = load_and_complete
        module.LazySettings.configure = configure_and_complete


class Finder:
    """Waits for the import, because gevent must patch the standard library before Django loads."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> "ModuleSpec | None":
        spec = PathFinder.find_spec(name, path) if name == "django.conf" else None
        if spec and spec.origin:
            spec.loader = Loader(name, spec.origin)
        return spec


sys.meta_path.insert(0, Finder())

# Python loads only the first module of this name.
hidden = PathFinder.find_spec("sitecustomize", [path for path in sys.path if path != os.path.dirname(__file__)])
if __name__ == "sitecustomize" and hidden and hidden.origin:
    runpy.run_path(hidden.origin)
