"""Writes the fixture of a cluster that is killed under load, and verifies that it contains the intended states."""

import contextlib
import itertools
import json
import pathlib
import random
import shutil
import signal
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from lib.pyharness.system import REQUEST_ERRORS, Failed, await_condition
from suites.releases import fixture
from suites.releases.check import TIMEOUT_S, expect_first_level
from suites.releases.cluster import ALL_NODES, ReleaseCluster
from suites.releases.crashes import PREFIX, await_moves, committed_revisions, increments
from suites.releases.fixture import Crash, Manifest, Move, Transaction

# The node that is suspended before all nodes are killed. Its logs are the shortest.
SUSPENDED = 3
# The leaders of the data groups, in the order of their IDs. Node 1 leads the placement group.
LEADERS = (SUSPENDED, 1, 2, 1)
SETTINGS = [
    # No election may replace the suspended leader.
    "raft.election_timeout_ms_min=6000", "raft.election_timeout_ms_max=8000",
    # The copy of the large values takes half a minute.
    "balance.bytes_per_second=65536",
]
LARGE_VALUES = 32
CLIENTS = 24
ACKNOWLEDGED_MIN = 40
# In this time, every client reaches a transaction that waits for the suspended node.
SUSPENSION_S = 1.5
ATTEMPTS = 20
MOVES_LEVEL = 2


class Incomplete(Failed):
    """The directories lack one of the intended states."""


@contextlib.contextmanager
def load(cluster: ReleaseCluster, directories: dict[int, str]) -> Iterator[list[Transaction]]:
    """Sends cross-group transactions. They share no keys, so no conflict aborts one. The exit kills all nodes."""
    transactions: list[Transaction] = []
    stopped = threading.Event()

    def run(client: int) -> None:
        for number in itertools.count():
            name = f"load-{client:02}-{number:03}"
            keys = [directory + name for directory in random.sample(list(directories.values()), random.choice((2, 3)))]
            transaction = Transaction(idempotency_key=name, keys=keys, revision=None)
            transactions.append(transaction)
            with contextlib.suppress(*REQUEST_ERRORS):
                exchange = cluster.exchange("POST", "/v1/txn?timeout=30", increments(transaction), name, 1 + client % 2)
                transaction["revision"] = exchange["response"].get("revision")
            if transaction["revision"] is None or stopped.wait(0.02):
                return

    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = pool.map(run, range(CLIENTS))
        try:
            yield transactions
        finally:
            stopped.set()
            cluster.kill_all(signal.SIGKILL)
        list(clients)


def locate(cluster: ReleaseCluster, key: str) -> Any:
    return cluster.get(f"/v1/ring?key={urllib.parse.quote(key)}")


def groups_of(cluster: ReleaseCluster) -> list[int]:
    return sorted(group["group"] for group in cluster.get("/v1/rebalance")["groups"])


def assign_leaders(cluster: ReleaseCluster) -> None:
    cluster.command("cluster", "status", "--wait")
    for group, node in [(0, 1), *zip(groups_of(cluster), itertools.cycle(LEADERS), strict=False)]:
        cluster.command("group", "transfer-leader", group, "--to", node)


def add_group(cluster: ReleaseCluster) -> None:
    """Two concurrent moves need four groups. The moves that the release has left in the queue run first."""
    def is_idle() -> bool:
        status = cluster.get("/v1/rebalance")
        return not status["moves"] and not status["planned"]

    cluster.command("rebalance", "resume")
    cluster.command("group", "add")
    await_condition("end of the queued moves", is_idle, TIMEOUT_S)


def plan_moves(cluster: ReleaseCluster, manifest: Manifest, directories: dict[int, str]) -> list[Move]:
    """Returns a slow move with large values and a directory of the load, and a quick one out of the suspended node's group.

    Each takes all keys and leases that the release has stored in its source.
    """
    quick_source, quick_target, slow_source, slow_target = groups_of(cluster)
    items = cluster.get("/v1/kv?prefix=/&limit=10000")["items"]
    large = next(name for number in itertools.count()
                 if locate(cluster, (name := f"/etcd/large-{number}/") + "key")["group"] == slow_source)
    for number in range(LARGE_VALUES):
        cluster.call("PUT", f"/v1/kv/{large.replace('/', '%2F')}{number}", f"value {number:02} " * 7000)
    manifest["exchanges"].append(cluster.call("GET", f"/v1/kv?prefix={large}"))
    loaded = {group: locate(cluster, f"{directory}key")["vnode"] for group, directory in directories.items()}
    owners = [vnode["group"] for vnode in cluster.get("/v1/vnodes")]
    used = {locate(cluster, item["key"])["vnode"] for item in items}
    used |= {int(item["lease"], 16) % len(owners) for item in items if item.get("lease")}
    slow = {vnode for vnode in used if owners[vnode] == slow_source}
    slow |= {loaded[slow_source], locate(cluster, f"{large}0")["vnode"]}
    # The load must not wait for the quick move, or no transaction would be in flight at the suspension.
    quick = {vnode for vnode in used if owners[vnode] == quick_source} - {loaded[quick_source]}
    return [Move(vnodes=sorted(slow), to=slow_target), Move(vnodes=sorted(quick), to=quick_target)]


def move_states(cluster: ReleaseCluster) -> dict[int, str]:
    """Returns the state of each running move, by its target."""
    return {move["to"]: move["state"] for move in cluster.get("/v1/rebalance")["moves"]}


def start_moves(cluster: ReleaseCluster, slow: Move, quick: Move) -> None:
    """Returns when the slow move has copied a part of its keys, and the quick one has changed the owner."""
    cluster.call("POST", "/v1/vnodes/move", slow)
    await_condition("copy", lambda: cluster.metric("caucus_shard_moved_bytes_total") > 100_000, TIMEOUT_S, 0.1)
    cluster.call("POST", "/v1/vnodes/move", quick)
    while move_states(cluster).get(quick["to"]) == "copying":
        time.sleep(0.005)


def crash(cluster: ReleaseCluster, manifest: Manifest) -> Crash:
    has_moves = manifest["level"] >= MOVES_LEVEL
    if has_moves:
        add_group(cluster)
    assign_leaders(cluster)
    names = (f"{PREFIX}{number}/" for number in range(96))
    directories = {locate(cluster, f"{name}key")["group"]: name for name in names}
    moves = plan_moves(cluster, manifest, directories) if has_moves else []
    with load(cluster, directories) as transactions:
        await_condition("load", lambda: len(transactions) >= CLIENTS + ACKNOWLEDGED_MIN, TIMEOUT_S, 0.01)
        if moves:
            start_moves(cluster, *moves)
        cluster.nodes[SUSPENDED].send_signal(signal.SIGSTOP)
        time.sleep(SUSPENSION_S)
        if moves and (states := move_states(cluster)) != {moves[0]["to"]: "copying", moves[1]["to"]: "cleaning"}:
            raise Incomplete(f"the moves are in the states {states}")
        # No node may observe the end of another.
        for process in cluster.nodes.values():
            process.send_signal(signal.SIGSTOP)
    return Crash(transactions=transactions, moves=moves)


def recovery_report(cluster: ReleaseCluster, *nodes: int) -> Any:
    directories = [f"--data-dir=n{node}" for node in nodes]
    command = [str(cluster.binary), "recover", "--dry-run", "--allow-partial-transactions", "-o", "json", *directories]
    return json.loads(subprocess.check_output(command, cwd=cluster.directory, stderr=subprocess.DEVNULL))


def is_logged(cluster: ReleaseCluster, transaction: Transaction) -> bool:
    """Whether one key of a transaction is in the logs of a quorum. RocksDB's WAL holds the recent entries uncompressed."""
    logs = [b"".join(file.read_bytes() for file in cluster.directory.glob(f"n{node}/store/db/*.log")) for node in ALL_NODES]
    return any(sum(key.encode() in log for log in logs) >= 2 for key in transaction["keys"])


def verify(killed: ReleaseCluster, manifest: Manifest) -> str:
    """Reads the directories with `caucus recover`, and opens a copy of them. Returns a summary of the states."""
    decided = recovery_report(killed, *ALL_NODES)["completed_transactions"]
    ends = [[group["last_revision"] for group in recovery_report(killed, node)["groups"]] for node in (1, SUSPENDED)]
    shorter = sum(short < long for long, short in zip(*ends, strict=True))
    transactions, moves = manifest["crash"]["transactions"], manifest["crash"]["moves"]
    shutil.copytree(killed.directory, killed.directory.parent / "copy")
    with ReleaseCluster("copy", killed.directory.parent, killed.binary, killed.port) as cluster:
        expect_first_level(cluster, manifest["level"])
        revisions = committed_revisions(cluster, transactions)
        await_moves(cluster, moves)
        recovered = int(cluster.metric("caucus_shard_recovered_transactions_total"))
        moved = int(cluster.metric("caucus_shard_moved_vnodes_total"))
    undecided = sum(not revision and is_logged(killed, one) for one, revision in zip(transactions, revisions, strict=True))
    acknowledged = sum(one["revision"] is not None for one in transactions)
    summary = (f"{acknowledged} acknowledged transactions and {len(transactions) - acknowledged} in doubt; {decided} are "
               f"decided and {undecided} undecided while they are prepared; node {SUSPENDED} lacks writes of {shorter} groups; "
               f"a start resolves {recovered} transaction records, and completes the moves of {moved} vnodes")
    if not (decided and undecided and shorter and recovered) or moved != sum(len(move["vnodes"]) for move in moves):
        raise Incomplete(summary)
    return summary


def record_crash(name: str, directory: pathlib.Path, binary: pathlib.Path, release: str) -> None:
    """Continues the fixture of a release. The binary must serve at that release's level, as 0.6.0 does."""
    for attempt in range(ATTEMPTS):
        scratch = directory / str(attempt)
        manifest = fixture.unpack(release, scratch / release)
        try:
            with ReleaseCluster(release, scratch, binary, manifest["port"], SETTINGS) as cluster:
                expect_first_level(cluster, manifest["level"])
                manifest["crash"] = crash(cluster, manifest)
            print(f"{name}: {verify(cluster, manifest)}")
        except Incomplete as error:
            print(f"{name}: repeating the recording: {error}", flush=True)
        else:
            fixture.pack(name, cluster.directory, manifest)
            return
    raise Failed(f"none of {ATTEMPTS} recordings has all intended states")
