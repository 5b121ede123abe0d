"""The nodes that the old release has declared lost stay fenced: after the upgrade, and after the next recovery."""

import pathlib
import signal
import subprocess

from lib.pyharness.system import Failed
from upgrade.cluster import FINISHED_WITHIN_S, MixedCluster, eventually

RECOVERY_LEVEL = 8
SURVIVOR = 3
REFUSED = 2


def recover(cluster: MixedCluster) -> None:
    eventually("a recovery plan", lambda: cluster.ask(SURVIVOR, "POST", "/v1/cluster/recover", "{}")[0] == 200)
    cluster.command("group", "recover", "--all", "--yes", "--wait")


def check_fenced(cluster: MixedCluster, binary: pathlib.Path) -> None:
    """Starts node 1 as it was at its loss, so that only the survivor can know of the fence."""
    subprocess.run(["rm", "-r", "n1"], cwd=cluster.directory, check=True)
    subprocess.run(["cp", "-a", "lost", "n1"], cwd=cluster.directory, check=True)
    done = subprocess.run([binary, "server", "--config", cluster.config_file(1)], cwd=cluster.directory,
                          capture_output=True, text=True, timeout=FINISHED_WITHIN_S, check=False)
    if done.returncode != REFUSED or "was declared lost" not in done.stderr:
        raise Failed(f"the lost node of {binary} exited with {done.returncode}: {done.stderr[-500:]}")
    if cluster.call(SURVIVOR, "GET", "/v1/kv/kept")["value"] != 1:
        raise Failed("the survivor has lost a write")


def upgrade_after_recovery(cluster: MixedCluster, old: pathlib.Path, new: pathlib.Path) -> None:
    if cluster.call(1, "GET", "/v1/cluster").get("level", 1) < RECOVERY_LEVEL:
        print("the old release has no group recovery, so no node is fenced", flush=True)
        return
    cluster.command("cluster", "status", "--wait")
    cluster.kill(1)
    cluster.kill(2)
    subprocess.run(["cp", "-a", "n1", "lost"], cwd=cluster.directory, check=True)
    recover(cluster)
    cluster.call(SURVIVOR, "PUT", "/v1/kv/kept", 1)
    cluster.kill(SURVIVOR, signal.SIGINT)
    cluster.binary = new
    cluster.restart(SURVIVOR)
    for binary in (old, new):
        check_fenced(cluster, binary)
    eventually("the upgrade", lambda: cluster.ask(SURVIVOR, "POST", "/v1/cluster/upgrade", b"")[0] == 200)
    for binary in (old, new):
        check_fenced(cluster, binary)

    # The loss of one of two voters requires another recovery, which starts the first generation.
    cluster.peers[0] = cluster.peers[SURVIVOR - 1]
    subprocess.run(["rm", "-r", "n2"], cwd=cluster.directory, check=True)
    joined, _ = cluster.join()
    node = max(it["node"] for it in cluster.call(SURVIVOR, "GET", "/v1/cluster")["nodes"])
    cluster.command("group", "add-replica", 0, "--on", node, "--wait")
    cluster.kill(joined)
    recover(cluster)
    for binary in (old, new):
        check_fenced(cluster, binary)
    print("the nodes that the old release has declared lost stay fenced", flush=True)
