"""The steps of the upgrade, and the checks after each."""

import json
import pathlib
import signal
import subprocess
import time

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster
from upgrade.conditions import check_conditions
from upgrade.latches import check_latches
from upgrade.leases import check_lease_ends
from upgrade.listings import check_listings, checked_listings
from upgrade.memberships import check_memberships
from upgrade.plans import check_plans
from upgrade.quotas import check_quotas
from upgrade.removals import check_removal
from upgrade.restores import check_restores
from upgrade.results import check_compaction, check_refused_retry, check_results, create
from upgrade.routes import check_rule
from upgrade.schemas import check_pattern
from upgrade.set_aside import check_set_aside
from upgrade.topics import check_gap
from upgrade.transfers import Transfers
from upgrade.usage import check_usage
from upgrade.watches import check_resumed_watches
from upgrade.znodes import surviving_sessions

REFUSED_WITHIN_S = 30
SETUP = 2
KILLS = 2
SEPARATE_VALUES_LEVEL = 7
CONVERTED_WITHIN_S = 600


def convert(cluster: MixedCluster) -> None:
    """Kills all nodes during the conversion, then writes until it is complete."""
    deadline = time.monotonic() + CONVERTED_WITHIN_S
    for _ in range(KILLS):
        while cluster.metric("caucus_shard_conversion_steps_total") < 20 and time.monotonic() < deadline:
            cluster.write()
        remaining = cluster.metric("caucus_shard_unconverted_bytes")
        if not remaining:
            raise Failed("no conversion is running; use more pods")
        nodes = list(cluster.nodes)
        for node in nodes:
            cluster.kill(node)
        print(f"killed all nodes with about {remaining / 1e6:.0f} MB left to convert", flush=True)
        cluster.restart(*nodes)
    while cluster.metric("caucus_shard_unconverted_bytes") or not cluster.metric("caucus_shard_conversion_steps_total"):
        if time.monotonic() > deadline:
            raise Failed("the conversion did not finish in time")
        cluster.write()
    print("the conversion is complete", flush=True)


def check_rejection(cluster: MixedCluster, old: pathlib.Path) -> None:
    """Starts the old release on the data of node 3, which has a higher level."""
    command = [str(old), "server", "--config", str(cluster.config_file(3))]
    refused = subprocess.run(command, cwd=cluster.directory, capture_output=True, text=True, timeout=REFUSED_WITHIN_S,
                             check=False)
    if refused.returncode != SETUP:
        raise Failed(f"the old release did not reject the new release's data: {refused.stderr}")
    print(refused.stderr.splitlines()[-1])


def check_requests(cluster: MixedCluster, node: int, level: int) -> None:
    """Sends the requests whose format or effect depends on the level, through a node of the new release."""
    check_conditions(cluster, node, level)
    check_latches(cluster)
    check_resumed_watches(cluster, node)
    check_plans(cluster, node, level)
    check_listings(cluster, node, level)
    check_lease_ends(cluster, node)
    check_refused_retry(cluster, node, level)
    check_gap(cluster, node, level)
    check_quotas(cluster, node, level)
    check_pattern(cluster, node, level)
    check_usage(cluster, node, level)
    check_set_aside(cluster, node)
    check_restores(cluster, node, level)


def upgrade(cluster: MixedCluster, load: Transfers, old: pathlib.Path, new: pathlib.Path, pods: int) -> None:
    old_level = json.loads(cluster.ask(1, "GET", "/v1/cluster")[1]).get("level", 1)
    cluster.write()
    before_pods = cluster.revision()
    originals = {"old": (old_level, create(cluster, "old"))}
    cluster.first_pods_revision = cluster.write_pods(pods, 1)
    cluster.write_pods(pods, 2)
    for node in sorted(cluster.nodes):
        # Upgrade, roll back, and upgrade again.
        for binary in (new, old, new):
            cluster.kill(node, signal.SIGTERM)
            cluster.binary = binary
            cluster.restart(node)
            cluster.write()
            cluster.read()
            load.await_progress()
        check_requests(cluster, node, old_level)
        check_compaction(cluster, node, before_pods - len(cluster.nodes) - 1 + node)
        check_rule(cluster, node)
        if node == 2:
            check_removal(cluster, node, old_level)
        print(f"node {node} runs the new release; rollback verified", flush=True)
    check_memberships(cluster, old_level)
    with checked_listings(cluster, old_level), surviving_sessions(cluster.listeners.get("zookeeper", [])):
        status, text = cluster.ask(1, "POST", "/v1/cluster/upgrade", "")
    if status != 200:
        raise Failed(f"the upgrade did not finish: {text}")
    level = json.loads(text)["level"]
    print(f"the cluster is at level {level}", flush=True)
    if old_level < SEPARATE_VALUES_LEVEL:
        convert(cluster)
    cluster.write()
    status, text = cluster.ask(3, "GET", "/v1/times")
    if status != 200 or not json.loads(text)["marks"]:
        raise Failed(f"the revisions have no times: {text}")
    check_requests(cluster, 3, level)
    check_compaction(cluster, 3, before_pods)
    check_rule(cluster, 3)
    check_removal(cluster, 3, level)
    check_memberships(cluster, level)
    cluster.kill(3, signal.SIGTERM)
    if level > old_level:
        check_rejection(cluster, old)
    else:
        cluster.binary = old
        cluster.restart(3)
        cluster.read()
        cluster.kill(3, signal.SIGTERM)
        cluster.binary = new
        print("both releases have the same level, and the old one still opens the data")
    cluster.restart(3)
    cluster.read()
    cluster.read_pods(3)
    load.await_progress()
    print(load.finish())
    check_results(cluster, {**originals, "new": (level, create(cluster, "new"))})
    print(f"all {cluster.keys} keys and both versions of {pods} pods are intact")
