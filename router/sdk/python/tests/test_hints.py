"""Node hints: the cache, and the requests that a real cluster forwards."""

import contextlib
import logging
import re
import urllib.request
from collections.abc import Callable, Iterator

import pytest

from caucus import Client
from caucus._hints import DISCOVERED_MAX, PROBE_INTERVAL, Hints
from cluster import HOST, TIMEOUT, Cluster, eventually, run

KEYS = [f"/hints/{number}/key" for number in range(16)]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with contextlib.closing(Cluster(tmp_path_factory.mktemp("nodes"), 3)) as cluster:
        yield cluster


@pytest.fixture
def cluster(nodes: Cluster) -> Cluster:
    """The second and the third node lead one group each."""

    def transfer(group: int) -> None:
        command = ["group", "transfer-leader", str(group), "--to", str(group + 1), "--endpoints", nodes.endpoints[0]]
        eventually(lambda: run(*command).returncode == 0)

    nodes.heal()
    transfer(1)
    transfer(2)
    return nodes


def fetch(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT) as response:
        return str(response.read().decode())


def forwarded(cluster: Cluster, client: Client) -> int:
    """Writes, reads and deletes each key, and returns the number of requests that the nodes have forwarded."""

    def total() -> int:
        pages = "".join(fetch(f"{endpoint}/metrics") for endpoint in cluster.endpoints)
        return sum(map(int, re.findall(r"^caucus_router_forwarded_requests_total (\d+)$", pages, re.MULTILINE)))

    before = total()
    for key in KEYS:
        assert client.put(key, 1) and client.increment(key) == 2 and client.delete(key) and client.get(key) is None
    return total() - before


def test_hints_lead_only_to_configured_or_allowed_endpoints(cluster: Cluster) -> None:
    endpoints = cluster.endpoints
    with (
        Client([endpoint.replace(HOST, "localhost") for endpoint in endpoints], timeout=TIMEOUT) as respelled,
        Client(endpoints[0], timeout=TIMEOUT, hints=lambda host, _: host == HOST) as allowing,
    ):
        eventually(lambda: forwarded(cluster, respelled) == 0)
        eventually(lambda: forwarded(cluster, allowing) == 0)
    with (
        Client(endpoints, timeout=TIMEOUT, hints=False) as disabled,
        Client(endpoints[0], timeout=TIMEOUT) as single,
        Client(endpoints[0], timeout=TIMEOUT, hints=lambda *_: False) as denying,
    ):
        for client in (disabled, single, denying) * 2:
            assert forwarded(cluster, client) >= 4


@pytest.mark.parametrize("fail", [Cluster.kill, Cluster.freeze])
def test_a_failed_node_is_tried_once(
    cluster: Cluster, fail: Callable[[Cluster, int], None], caplog: pytest.LogCaptureFixture
) -> None:
    with Client(cluster.endpoints, timeout=TIMEOUT) as client:
        eventually(lambda: forwarded(cluster, client) == 0)
        fail(cluster, 2)
        with caplog.at_level(logging.DEBUG, "caucus"):
            assert [client.increment(key) for key in KEYS * 2] == [1] * len(KEYS) + [2] * len(KEYS)
        assert caplog.text.count(f" at {cluster.endpoints[2]} failed") <= 1


def identified(allow: Callable[[str, int], bool] = lambda *_: False) -> Hints:
    hints = Hints(["http://a:1", "https://b:1", "http://c:1"], allow)
    for node, target in enumerate(hints.configured, 1):
        target.node = node
    return hints


def learn(hints: Hints, key: bytes, header: str, now: float = 0) -> list[str]:
    return [target.base for target in hints.learn(key, header, hints.configured[0], now)]


def node_of(hints: Hints, key: bytes) -> int | None:
    target = hints.route(key)
    return target.node if target else None


def test_prefixes_and_split_directories() -> None:
    hints = identified()
    for key, header in [
        (b"/a/x", "node=2, prefix=3"),
        (b"/a/b/c", "node=3, prefix=5"),
        (b"/t/{u}1", "node=3, prefix=6"),
        (b"/s/1", "node=2, prefix=3, split"),
        (b"/s/7", "node=3, prefix=3, split"),
        (b"/s/5", "node=3, prefix=3, split"),
        (b"/z/", "node=2, prefix=9"),
        (b"/z/", "node=², prefix"),
    ]:
        learn(hints, key, header)
    expected = {b"/a/y": 2, b"/a/b/d/e": 3, b"/t/{u}2": 3, b"/t/{v}": None, b"/s/0": 2, b"/s/4": 2, b"/s/5": 3, b"/z/": None}
    assert {key: node_of(hints, key) for key in expected} == expected
    learn(hints, b"/a/b/d", "node=2, prefix=3")
    learn(hints, b"/s/9", "node=2, prefix=3")
    assert node_of(hints, b"/a/b/c") == node_of(hints, b"/s/5") == 2


def test_a_failed_endpoint_is_not_probed_at_once() -> None:
    hints = identified()
    hints.suspend(hints.configured[1], 0)
    assert "https://b:1" not in learn(hints, b"k", "node=2, prefix=1", PROBE_INTERVAL / 2)
    assert node_of(hints, b"k") is None
    assert learn(hints, b"k", "node=2, prefix=1", PROBE_INTERVAL) == ["https://b:1"]


def test_addresses_are_filtered_and_state_is_bounded() -> None:
    hints = identified(lambda host, _: host.endswith(".good"))

    def probes(address: str) -> list[str]:
        return learn(hints, b"k", f'node=9, prefix=1, address="{address}"')

    assert probes("d.bad:1") == [target.base for target in hints.configured]
    assert not any(map(probes, ["d.bad/.good:1", "d.bad#.good:1", "u@d.good:1", "d.good:1@d.bad", "d.good:99999"]))
    assert probes("d.good:1") == ["https://d.good:1"]
    assert sum(len(probes(f"d.good:{port}")) for port in range(2, 1000)) == DISCOVERED_MAX - 1
    keys = [b"%04000d" % number for number in range(2000)]
    for key in keys:
        learn(hints, key, "node=2, prefix=4000")
    assert 0 < sum(node_of(hints, key) == 2 for key in keys) <= 1024
