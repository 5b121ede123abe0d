"""The steps of the upgrade, and the checks after each."""

import pathlib
import signal
import subprocess

from lib.pyharness.system import Failed
from suites.releases.fixture import LATEST
from upgrade.cluster import MixedCluster, finalize
from upgrade.conditions import check_conditions
from upgrade.latches import check_latches
from upgrade.leases import check_lease_ends, check_lease_move
from upgrade.listings import ListedVnode, check_listings
from upgrade.results import check_compaction, check_refused_retry, check_results, create
from upgrade.routes import check_rule
from upgrade.topics import check_gap
from upgrade.transfers import Transfers
from upgrade.watches import check_resumed_watches
from upgrade.znodes import surviving_sessions

REFUSED_WITHIN_S = 30
SETUP = 2


def check_rejection(cluster: MixedCluster, old: pathlib.Path) -> None:
    """Starts the old release on the data of node 3, which has a higher level."""
    command = [str(old), "server", "--config", str(cluster.config_file(3))]
    refused = subprocess.run(command, cwd=cluster.directory, capture_output=True, text=True, timeout=REFUSED_WITHIN_S,
                             check=False)
    if refused.returncode != SETUP:
        raise Failed(f"the old release did not reject the new release's data: {refused.stderr}")
    print(refused.stderr.splitlines()[-1])


def check_requests(cluster: MixedCluster, node: int, compacted: int) -> None:
    """Sends requests that involve other nodes through a node of the new release, and compacts up to a revision."""
    check_conditions(cluster, node)
    check_latches(cluster)
    check_resumed_watches(cluster, node)
    check_lease_move(cluster, node)
    check_listings(cluster, node)
    check_lease_ends(cluster, node)
    check_refused_retry(cluster, node)
    check_gap(cluster, node)
    check_compaction(cluster, node, compacted)
    check_rule(cluster, node)


def upgrade(cluster: MixedCluster, load: Transfers, old: pathlib.Path, new: pathlib.Path, pods: int) -> None:
    cluster.write()
    before_pods = cluster.revision()
    original = create(cluster, "old")
    cluster.first_pods_revision = cluster.write_pods(pods, 1)
    cluster.write_pods(pods, 2)
    for node in sorted(cluster.nodes):
        # Upgrade, roll back, and upgrade again.
        for binary in (new, old, new):
            cluster.install(node, binary)
            cluster.write()
            cluster.read()
            load.await_progress()
        check_requests(cluster, node, before_pods - len(cluster.nodes) - 1 + node)
        print(f"node {node} runs the new release; rollback verified", flush=True)
    with ListedVnode(cluster, 1).checked(), surviving_sessions(cluster.listeners["zookeeper"]):
        finalize(lambda method, path: cluster.call(1, method, path))
    print(f"the cluster is at level {LATEST}", flush=True)
    cluster.write()
    check_requests(cluster, 3, before_pods)
    cluster.kill(3, signal.SIGTERM)
    check_rejection(cluster, old)
    cluster.restart(3)
    cluster.read()
    cluster.read_pods(3)
    load.await_progress()
    print(load.finish())
    check_results(cluster, {"old": original, "new": create(cluster, "new")})
    print(f"all {cluster.keys} keys and both versions of {pods} pods are intact")
