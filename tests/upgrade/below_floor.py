"""An accidental rolling upgrade of a cluster below the floor, whose old nodes must keep serving."""

import pathlib
import signal
import subprocess
import time

from lib.pyharness.cluster import COMMAND_TIMEOUT_S
from lib.pyharness.system import Failed, await_condition, fetch
from suites.releases import fixture
from suites.releases.check import TIMEOUT_S, expect_first_level, repeat, verify_and_write
from suites.releases.cluster import ReleaseCluster
from suites.releases.fixture import LATEST
from upgrade.cluster import expect
from upgrade.transfers import Transfers

# The old release runs this fixture at its stored level.
RELEASE = "0.5.0"
# This exceeds an election, and several attempts to register.
OBSERVED_S = 15


def launch(cluster: ReleaseCluster, node: int, binary: pathlib.Path) -> None:
    """Replaces the process of a node, and does not wait for its readiness."""
    cluster.kill(node, signal.SIGTERM)
    cluster.binary = binary
    cluster.launch(node)


def install(cluster: ReleaseCluster, node: int, binary: pathlib.Path, level: int) -> None:
    cluster.kill(node, signal.SIGTERM)
    cluster.binary = binary
    cluster.restart(node)
    expect_first_level(cluster, level)


def is_ready(cluster: ReleaseCluster, node: int) -> bool:
    return bool(fetch(f"http://{cluster.endpoints[node - 1]}/readyz"))


def check_excluded(cluster: ReleaseCluster, node: int, load: Transfers) -> None:
    """The node keeps running, but is not ready and serves no request, while the other nodes serve the load."""
    until = time.monotonic() + OBSERVED_S
    while time.monotonic() < until:
        expect(f"the exit code of node {node}", cluster.nodes[node].poll(), None)
        expect(f"the readiness of node {node}", is_ready(cluster, node), False)
        expect(f"a read through node {node}", fetch(f"http://{cluster.endpoints[node - 1]}/v1/kv/%2Fapp%2Fname?timeout=1"), "")
        load.await_progress()
    status = cluster.exchange("PUT", "/v1/kv/excluded?timeout=1", "x", node=node)["status"]
    if status not in {503, 504}:
        raise Failed(f"a write through node {node} got status {status}")


def check_explanations(cluster: ReleaseCluster, node: int, level: int) -> None:
    """The log of the new node names the level and the remedy, and the new `doctor` refuses the old nodes' cluster."""
    def is_explained() -> bool:
        lines = (cluster.directory / f"n{node}.log").read_text().splitlines()
        return any(f"format level {level}" in line and "caucus cluster upgrade" in line for line in lines)

    await_condition(f"explanation in the log of node {node}", is_explained, TIMEOUT_S)
    old_nodes = ",".join(f"http://{cluster.endpoints[other - 1]}" for other in cluster.nodes if other != node)
    doctor = subprocess.run([str(cluster.binary), "doctor", "--endpoints", old_nodes], stdin=subprocess.DEVNULL,
                            capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
    if doctor.returncode != 1 or f"level {level}" not in doctor.stdout:
        raise Failed(f"`caucus doctor` exited with {doctor.returncode} at level {level}:\n{doctor.stdout}{doctor.stderr}")


def upgrade_from_below_floor(directory: pathlib.Path, old: pathlib.Path, new: pathlib.Path) -> None:
    manifest = fixture.unpack(RELEASE, directory / RELEASE)
    level = manifest["level"]
    with ReleaseCluster(RELEASE, directory, old, manifest["port"]) as cluster, Transfers(cluster.endpoints) as load:
        expect_first_level(cluster, level)
        launch(cluster, 3, new)
        check_explanations(cluster, 3, level)
        check_excluded(cluster, 3, load)
        install(cluster, 3, old, level)
        verify_and_write(cluster, manifest, "rolled-back")
        cluster.command("cluster", "status", "--wait", "--wait-timeout", TIMEOUT_S)
        cluster.command("group", "verify")

        # The second new node completes a quorum of the placement group, which raises the level.
        launch(cluster, 3, new)
        install(cluster, 2, new, LATEST)
        cluster.await_ready(3, cluster.endpoints[2])
        repeat(cluster, manifest["exchanges"], (2, 3))
        await_condition("unready old node", lambda: not is_ready(cluster, 1), TIMEOUT_S)
        check_excluded(cluster, 1, load)

        install(cluster, 1, new, LATEST)
        verify_and_write(cluster, manifest, "upgraded")
        load.await_progress()
        print(load.finish())
        cluster.command("cluster", "status", "--wait", "--wait-timeout", TIMEOUT_S)
        cluster.command("group", "verify")
    print(f"a rolling upgrade from level {level} leaves the old nodes serving until a quorum runs the new release", flush=True)
