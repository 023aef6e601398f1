"""Runs a connector until SIGTERM."""

import importlib
import os
import signal

from .bridge import Bridge
from .sender import Sender
from .settings import Settings
from .status import Status

settings = Settings.from_environment()
status = Status(settings.password)
sender = Sender(os.environ["MUSTER_URL"], os.environ["MUSTER_KEY"], settings, status)
source = importlib.import_module(f".sources.{settings.kind}", __package__)
bridge = Bridge(source.Consumer, settings, sender, status)
signal.signal(signal.SIGTERM, lambda *_: bridge.stop())
status.serve(os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"]))
bridge.run()
