"""Upgrades a cluster in which one group's table of idempotency keys is full."""

import concurrent.futures
import contextlib
import http.client
import pathlib
import re
import signal

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster, eventually
from upgrade.transfers import Transfers

KEY = "%2Fkeyed%2Fk"
KEYS_MAX = 100_000
CONNECTIONS = 32
SAMPLE = range(0, KEYS_MAX, 97)


def put_all(cluster: MixedCluster, numbers: range) -> dict[int, bytes]:
    """Sends a put with each idempotency key, and returns the responses."""
    def send(part: int) -> dict[int, bytes]:
        responses = {}
        with contextlib.closing(http.client.HTTPConnection(cluster.endpoints[part % 3], timeout=60)) as connection:
            for number in numbers[part::CONNECTIONS]:
                connection.request("PUT", f"/v1/kv/{KEY}?timeout=30", b"1", {"idempotency-key": str(number)})
                response = connection.getresponse()
                responses[number] = response.read()
                if response.status >= 300:
                    raise Failed(f"the put with idempotency key {number} failed: {responses[number]!r}")
        return responses

    with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
        return {number: body for part in pool.map(send, range(CONNECTIONS)) for number, body in part.items()}


def check_retries(cluster: MixedCluster, numbers: range, originals: dict[int, bytes]) -> None:
    for number, response in put_all(cluster, numbers).items():
        if response != originals[number]:
            raise Failed(f"a retry returned {response!r}, not {originals[number]!r}")
    if (version := cluster.call(1, "GET", f"/v1/kv/{KEY}")["version"]) != len(originals):
        raise Failed(f"{len(originals)} requests have changed the key {version} times")


def check_full(cluster: MixedCluster) -> None:
    _, text = cluster.ask(1, "PUT", f"/v1/kv/{KEY}", "1", {"idempotency-key": "caucus-optional-1"})
    if "idempotency keys" not in text:
        raise Failed(f"the full table did not refuse a new key: {text}")


def restart_all(cluster: MixedCluster, load: Transfers, sign: signal.Signals) -> None:
    for node in sorted(cluster.nodes):
        cluster.kill(node, sign)
        cluster.restart(node)
        load.await_progress()


def has_problem(cluster: MixedCluster) -> bool:
    return any(it["kind"] == "idempotency_limit" for it in cluster.call(1, "GET", "/v1/cluster")["problems"])


def upgrade_full_table(cluster: MixedCluster, new: pathlib.Path) -> None:
    """The files of the old release contain the limit, which the test removes last."""
    originals = put_all(cluster, range(KEYS_MAX))
    check_full(cluster)
    with Transfers(cluster.endpoints) as load:
        cluster.binary = new
        restart_all(cluster, load, signal.SIGTERM)
        check_retries(cluster, SAMPLE, originals)
        cluster.call(1, "POST", "/v1/cluster/upgrade")
        eventually("the report of the full table", lambda: has_problem(cluster))
        check_retries(cluster, SAMPLE, originals)
        check_full(cluster)
        for file in map(cluster.config_file, cluster.nodes):
            file.write_text(re.sub(rf"(?m)^keys_max = {KEYS_MAX}$", "", file.read_text()))
        restart_all(cluster, load, signal.SIGKILL)
        eventually("the end of the problem", lambda: not has_problem(cluster))
        originals |= put_all(cluster, range(KEYS_MAX, KEYS_MAX + 5000))
        print(load.finish())
    check_retries(cluster, range(len(originals)), originals)
    print(f"all {len(originals)} idempotency keys are recognized")
