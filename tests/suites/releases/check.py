"""Takes the cluster of one release through an upgrade."""

import contextlib
import itertools
import pathlib
import signal
from collections.abc import Iterable, Iterator

from lib.pyharness.system import Failed, await_condition
from suites.releases import fixture
from suites.releases.cluster import ReleaseCluster
from suites.releases.fixture import FLOOR, LATEST, Exchange
from upgrade.znodes import GET_DATA, SEQUENTIAL, Session

TIMEOUT_S = 120


def differences(expected: object, actual: object, place: str) -> Iterator[str]:
    """Compares two JSON values. A later release may add fields."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name, value in expected.items():
            if name not in actual:
                yield f"{place}.{name} is missing"
            elif name == "revision" and "items" in expected:
                # A listing reports the current revision.
                if actual[name] < max((item[name] for item in expected["items"]), default=0):
                    yield f"{place}.{name} precedes an item"
            # The remaining time of a lease and the wording of an error may change.
            elif name not in ("rest", "title", "detail"):
                yield from differences(value, actual[name], f"{place}.{name}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for index, (old, new) in enumerate(zip(expected, actual, strict=True)):
            yield from differences(old, new, f"{place}[{index}]")
    elif expected != actual:
        yield f"{place} is {actual!r:.400}, expected {expected!r:.400}"


def expect(expected: object, actual: object, place: str) -> None:
    if found := list(differences(expected, actual, place)):
        raise Failed("\n".join(found))


def expect_first_level(cluster: ReleaseCluster, level: int) -> None:
    """No node that has just started has responded at another level."""
    expect({level}, cluster.first_levels, f"{cluster.name}: the set of levels in the first responses")


def repeat(cluster: ReleaseCluster, exchanges: Iterable[Exchange], nodes: Iterable[int]) -> None:
    """Sends the requests through the nodes in turn, and requires the original responses."""
    for old, node in zip(exchanges, itertools.cycle(nodes), strict=False):
        new = cluster.exchange(old["method"], old["path"], old["body"], old["idempotency_key"], node)
        expect(old, new, f"{old['method']} {old['path']}: ")


def verify_and_write(cluster: ReleaseCluster, manifest: fixture.Manifest, stage: str) -> None:
    """Repeats all reads and keyed writes of the manifest, and then adds new ones to it."""
    print(f"{cluster.name}: {stage}", flush=True)
    repeat(cluster, manifest["exchanges"], cluster.nodes)
    if manifest["znodes"]:
        expect(manifest["znodes"], cluster.read_znodes(), "znodes")
    last = max(exchange["response"].get("revision", 0) for exchange in manifest["exchanges"])
    written = cluster.write_keyed(stage)
    if written[0]["response"]["revision"] <= last:
        raise Failed(f"a new write does not follow revision {last}: {written[0]}")
    manifest["exchanges"] += written


def finalize(cluster: ReleaseCluster) -> None:
    def levels() -> set[int | None]:
        return {node["level"] for node in cluster.get("/v1/cluster")["nodes"]}

    await_condition(f"reports of level {LATEST} from all nodes", lambda: levels() == {LATEST}, TIMEOUT_S, 0.1)
    expect(FLOOR, cluster.get("/v1/cluster")["level"], "the format level before finalization")
    cluster.command("cluster", "upgrade")
    await_condition(f"level {LATEST}", lambda: cluster.get("/v1/cluster")["level"] == LATEST, TIMEOUT_S, 0.1)


def update_stored_objects(cluster: ReleaseCluster) -> None:
    """Versions, counters, offsets and leases continue from the state that the release has left."""
    for method, path, body, expected in [
        ("PUT", "/v1/kv/%2Fapp%2Fname", "upgraded", {"version": 3}),
        ("POST", "/v1/kv/%2Fcounts%2Fvisits/increment", {"by": 1}, {"value": 43}),
        ("PUT", "/v1/config/app/db/pool", {"size": 10}, {"version": 3}),
        ("POST", "/v1/topics/news/messages", {"messages": [{"value": "m5"}]}, {"first": 5}),
    ]:
        expect(expected, cluster.call(method, path, body, "update")["response"], f"{method} {path}: ")
    leased = "/v1/kv/%2Fleased%2Fkey"
    cluster.call("DELETE", f"/v1/leases/{cluster.get(leased)['lease']}")
    expect(404, cluster.exchange("GET", leased)["status"], "the status of a revoked lease's key")


def use_znodes_and_users(cluster: ReleaseCluster) -> None:
    """The sequence of a znode continues, and a stored password is valid."""
    with contextlib.ExitStack() as stack:
        session = Session(cluster.listeners["zookeeper"][0], stack)
        session.create(b"/kafka/seq-", SEQUENTIAL)
        session.call(GET_DATA, b"/kafka/seq-0000000002", b"\0")
    cluster.command("user", "set", "root", "--roles", "root", "--new-password", "root")
    cluster.command("auth", "enable")
    cluster.command("kv", "get", "/app/name", "--user", "ann:released")


def check_release(release: str, directory: pathlib.Path, binary: pathlib.Path) -> None:
    manifest = fixture.unpack(release, directory / release)
    with ReleaseCluster(release, directory, binary, manifest["port"]) as cluster:
        # Only a cluster at the floor can roll back, and therefore keeps its level.
        is_at_floor = manifest["level"] == FLOOR
        expect_first_level(cluster, FLOOR if is_at_floor else LATEST)
        verify_and_write(cluster, manifest, "opened")
        if is_at_floor:
            finalize(cluster)
            verify_and_write(cluster, manifest, "finalized")
        for stage, sign in (("crashed", signal.SIGKILL), ("restarted", signal.SIGINT)):
            cluster.kill_all(sign)
            cluster.launch_all()
            expect_first_level(cluster, LATEST)
            verify_and_write(cluster, manifest, stage)
        update_stored_objects(cluster)
        cluster.command("group", "verify")
        if manifest["znodes"]:
            use_znodes_and_users(cluster)
