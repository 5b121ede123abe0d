"""Upgrades of a primary and its standby, with the operations and the rules of tests/suites/standby."""

import functools
import itertools
import pathlib
import re
import signal
import threading
from collections.abc import Callable

from lib.pyharness.cluster import Cluster
from lib.pyharness.exits import KEPT_LOGS
from lib.pyharness.system import Failed
from lib.pyharness.workers import worker_pool
from suites.standby import following, promotions
from suites.standby.checker import Violation
from suites.standby.sequence import finish
from suites.standby.stores import Caucus, Etcd, Store, default_etcd, eventually
from suites.standby.world import World, new_world
from upgrade.cluster import finalize

JOBS = 4
SHARD_NODE = 2
DEMOTE, REINSTATE, HAND_OVER, KEYS, LEASES = (
    f"/v1/standby/{route}".encode() for route in ("demote", "reinstate", "hand-over", "keys", "leases"))


class DividedCluster(Cluster):
    """The data groups have a node of their own. While that node is frozen, the cluster stays in a transient phase."""

    def start(self) -> None:
        self.roles = [("router", "placement"), ("shard",)]
        super().start()
        del self.endpoints[1:]

    def configure(self, node: int) -> None:
        super().configure(node)
        file = self.config_file(node)
        file.write_text(re.sub(rf", {{ id = {SHARD_NODE},.*}}", "", file.read_text()))


def hold(store: Store, route: bytes) -> None:
    """Releases the request that waits in a store's relay, and waits until one for this route does."""
    store.relay.held = route
    eventually(lambda: route in store.relay.caught, "no-progress", f"{store} receives no {route.decode()}")


def freeze_groups(cluster: Caucus) -> None:
    cluster.cluster.nodes[SHARD_NODE].send_signal(signal.SIGSTOP)


class Pair:
    """A primary and its standby, which start with the old release."""

    def __init__(self, world: World, old: pathlib.Path, new: pathlib.Path) -> None:
        self.world, self.new = world, new
        self.first, self.second = (Caucus(name, world.directory, old, DividedCluster) for name in "AB")
        world.add(self.first)
        world.add(self.second)
        following.change_accounts(world, world.primary)
        world.check()

    def install(self, *clusters: Caucus) -> None:
        """Kills the clusters, and restarts them with the new release."""
        self.world.log(f"install the new release on {clusters}")
        for cluster in clusters:
            cluster.relay.is_cut = True
        for cluster in clusters:
            cluster.kill()
            cluster.cluster.binary, cluster.relay.held = self.new, b""
        for cluster in clusters:
            self.world.heal(cluster)

    def raise_level(self, cluster: Caucus) -> None:
        self.world.log(f"finalize the upgrade of {cluster}")
        finalize(cluster.call)
        self.world.check()

    def standby(self) -> Caucus:
        return self.second if self.world.primary is self.first else self.first

    def rehearse(self) -> None:
        """Performs a planned failover, a forced one and its failback, in each direction."""
        for operation in (promotions.promote, force, promotions.fail_back) * 2:
            operation(self.world, self.standby())
            self.world.check()


def start_promotion(cluster: Caucus, is_forced: bool) -> None:
    """Sends the request in the background. It ends at the latest when the cluster is killed."""
    threading.Thread(target=cluster.request, args=("POST", "/v1/follow/promote", {"force": is_forced}), daemon=True).start()


def force(world: World, cluster: Caucus) -> None:
    promotions.force_under(world, cluster, "partition", is_lost=False)


def in_order(pair: Pair, primary_first: bool, is_mixed: bool) -> None:
    """One side gets the new release and the new level before the other side gets either.

    With `is_mixed`, the failovers follow each of the four steps, and otherwise only the last one.
    """
    following.follow(pair.world, pair.second)
    # The old release records promotions, which the new one must continue.
    for _ in range(2):
        promotions.promote(pair.world, pair.standby())
    for cluster in (pair.first, pair.second) if primary_first else (pair.second, pair.first):
        for step in (pair.install, pair.raise_level):
            step(cluster)
            pair.world.check()
            if is_mixed:
                pair.rehearse()
    if not is_mixed:
        pair.rehearse()


def from_etcd(pair: Pair) -> None:
    """The old release follows etcd and has a chained standby. The new one completes the migration."""
    following.follow(pair.world, pair.first)
    following.attach(pair.world, pair.second, pair.first)
    for cluster in (pair.first, pair.second):
        pair.install(cluster)
        pair.raise_level(cluster)
    promotions.promote(pair.world, pair.first)
    pair.world.check()
    force(pair.world, pair.second)
    promotions.fail_back(pair.world, pair.first)


def interrupt_promotion(pair: Pair, phases: tuple[str, str]) -> None:
    """Brings a planned promotion to the phases of the primary and the standby."""
    primary = pair.first
    primary.relay.held = DEMOTE
    start_promotion(pair.second, is_forced=False)
    hold(primary, DEMOTE)
    if phases[0] == "demoting":
        freeze_groups(primary)
        primary.relay.held = REINSTATE
        return
    hold(primary, HAND_OVER if phases[1] == "primary" else LEASES)
    if phases in {("demoted", "aborting"), ("opening", "following")}:
        primary.relay.is_cut = True
        pair.second.await_phase("aborting")
    if phases[0] == "opening":
        freeze_groups(primary)
        primary.relay.is_cut = False


def enter_phases(pair: Pair, phases: tuple[str, str]) -> None:
    world, primary, standby = pair.world, pair.first, pair.second
    if phases[1] == "copying":
        primary.relay.held = KEYS
        world.command(standby, *world.follow_arguments(primary))
        standby.role, standby.source = "following", primary
        return
    following.follow(world, standby)
    world.check()
    if phases[1] == "stopped":
        following.stop(world, standby)
    elif phases[0] in {"primary", "deposed"}:
        world.inject("partition", primary)
        world.clients.write(primary)
        if phases[1] == "forcing":
            freeze_groups(standby)
        start_promotion(standby, is_forced=True)
        standby.await_phase(phases[1])
        primary.relay.is_cut = phases[0] != "deposed"
    else:
        interrupt_promotion(pair, phases)


def from_phases(pair: Pair, phases: tuple[str, str]) -> None:
    """Upgrades both clusters in these phases. They must settle on one primary, which has every write or reports its loss."""
    world, first, second = pair.world, pair.first, pair.second
    enter_phases(pair, phases)
    first.await_phase(phases[0])
    second.await_phase(phases[1])
    pair.install(first, second)
    if second.await_phase("following", "primary", *{"stopped"} & set(phases)) == "primary":
        world.set_primary(second)
        first.role, first.source = "following", second
        if diverged_at := second.status()["diverged_at"]:
            world.outdate(first)
            promotions.await_deposition(world, first, world.ledger.fork(diverged_at))
    pair.raise_level(second)
    pair.raise_level(first)
    if pair.standby().role != "following":
        following.follow(world, pair.standby())
    world.check()
    pair.rehearse()


# The phases of the primary and of its standby.
PHASES = (("primary", "copying"), ("primary", "stopped"), ("demoting", "promoting"), ("demoted", "promoting"),
          ("demoted", "aborting"), ("opening", "following"), ("demoted", "primary"), ("primary", "forcing"),
          ("primary", "primary"), ("deposed", "primary"))
CASES: dict[str, Callable[[Pair], None]] = {
    **{f"{side}-first{'-mixed' * is_mixed}": functools.partial(in_order, primary_first=side == "primary", is_mixed=is_mixed)
       for is_mixed, side in itertools.product((True, False), ("primary", "standby"))},
    **{"-and-".join(phases): functools.partial(from_phases, phases=phases) for phases in PHASES},
    "etcd": from_etcd,
}


def run_case(old: pathlib.Path, new: pathlib.Path, name: str) -> bool:
    try:
        with new_world(f"upgrade-{name}", 1) as world:
            if name == "etcd":
                world.add(Etcd(world.directory, default_etcd()))
            CASES[name](Pair(world, old, new))
            finish(world)
    except (Violation, Failed) as error:
        print(f"FAILED standby case {name}: {error}\n  history and logs: {KEPT_LOGS / f'upgrade-{name}'}", flush=True)
        return False
    print(f"standby case {name} passed", flush=True)
    return True


def upgrade_standbys(old: pathlib.Path, new: pathlib.Path) -> None:
    with worker_pool(JOBS) as pool:
        if failures := list(pool.map(functools.partial(run_case, old, new), CASES)).count(False):
            raise Failed(f"{failures} of {len(CASES)} standby cases failed")
