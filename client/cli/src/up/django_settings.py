"""Prints what is unsafe in the settings that a Django server loads. The arguments are its directory and its WSGI or ASGI module."""

# Old projects run this with Python 3.6.
import glob
import importlib
import os
import sys
from typing import Any


class Configured(BaseException):
    """The module has chosen its settings. What follows may start threads, or write to the database."""


def stop(*_: Any, **__: Any) -> None:
    raise Configured


def text_of(path: str) -> str:
    try:
        with open(path, errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def is_published(key: str) -> bool:
    modules = [getattr(module, "__file__", None) or "" for module in list(sys.modules.values())]
    in_code = any(quote + key + quote in text_of(path) for path in modules if path.endswith(".py") for quote in "'\"")
    return in_code or any(key in text_of(path) for path in glob.glob(".env*") + glob.glob("../.env*"))


def main() -> None:
    os.chdir(sys.argv[1] or ".")
    sys.path.insert(0, os.getcwd())
    vars(importlib.import_module("django"))["setup"] = stop
    try:
        importlib.import_module(sys.argv[2])
    except Configured:
        pass
    settings = importlib.import_module("django.conf").settings
    unsafe = {"DEBUG": settings.DEBUG, "SECRET_KEY": is_published(str(settings.SECRET_KEY))}
    print("\nunsafe:", *(name for name, holds in unsafe.items() if holds))


main()
