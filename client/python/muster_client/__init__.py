"""Invokes the functions of a Muster cluster."""

from ._client import Client, Function, Job
from ._errors import ClusterError, FunctionError, MusterError, TransportError

__all__ = ["Client", "ClusterError", "Function", "FunctionError", "Job", "MusterError", "TransportError"]
