"""The fixtures that all tests share."""

import contextlib
from collections.abc import Iterator

import pytest

import caucus
from cluster import TIMEOUT, Cluster


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of one node, which the tests do not disturb."""
    with contextlib.closing(Cluster(tmp_path_factory.mktemp("node"), 1)) as cluster:
        cluster.heal()
        yield cluster


@pytest.fixture
def client(node: Cluster) -> Iterator[caucus.Client]:
    with caucus.Client(node.endpoints, timeout=TIMEOUT) as client:
        yield client
