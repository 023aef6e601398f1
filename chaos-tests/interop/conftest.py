"""Tests of real clusters with the programs of others: AWS clients, Prometheus, an ACME server. `run.sh` starts them."""

import os

import pytest

from support import Cluster

# Without credentials, AWS clients would ask the cloud's metadata service. `run.sh` has downloaded what pip and cargo need.
os.environ.update(AWS_EC2_METADATA_DISABLED="true", PIP_NO_INDEX="1", CARGO_NET_OFFLINE="true", UV_PYTHON_DOWNLOADS="never")


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: takes minutes, so only the nightly run has it")
    config.addinivalue_line("markers", "models: deploys real models, with gigabytes of dependencies")
    config.addinivalue_line("markers", "llama: deploys llama.cpp with a real model")


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """Three nodes with the default engine. Tests that use it give their functions names of their own."""
    with Cluster(tmp_path_factory.mktemp("cluster"), config="callbacks.allow_private = true") as started:
        yield started
