"""Invokes the functions of a Muster cluster."""

from ._async_client import AsyncClient, AsyncFunction, AsyncJob
from ._client import Client, Function, Job
from ._errors import (
    ClusterError,
    FunctionError,
    HandlerException,
    MusterError,
    TransportError,
)
from ._progress import Progress

__all__ = [
    "AsyncClient",
    "AsyncFunction",
    "AsyncJob",
    "Client",
    "ClusterError",
    "Function",
    "FunctionError",
    "HandlerException",
    "Job",
    "MusterError",
    "Progress",
    "TransportError",
]
