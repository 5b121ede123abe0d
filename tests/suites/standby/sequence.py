"""The random schedule of one seed."""

import argparse
import collections
import dataclasses
from collections.abc import Callable, Sequence
from typing import Any

from suites.standby import following, promotions, restores
from suites.standby.checker import Violation
from suites.standby.stores import PASSWORD, Caucus, Etcd, Role, Store
from suites.standby.world import World, new_world


@dataclasses.dataclass
class Operation:
    weight: int
    run: Callable[[World, Any], None]
    # The stores to which the operation applies.
    targets: Callable[[World], Sequence[Store]]
    # The weight while etcd has a follower. The first promotion ends that state, so its paths need more weight.
    etcd_weight: int | None = None

    def weight_in(self, world: World) -> int:
        return self.etcd_weight if self.etcd_weight and world.primary.kind == "etcd" and world.followers() else self.weight


@dataclasses.dataclass
class Verdict:
    seed: int
    events: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    failure: str = ""


def having(world: World, *roles: Role) -> list[Caucus]:
    return [cluster for cluster in world.clusters() if cluster.role in roles]


def primary(world: World) -> list[Store]:
    return [world.primary]


def distant_clusters(world: World) -> list[Caucus]:
    """Returns the clusters with data that do not follow a Caucus primary directly."""
    clusters = having(world, "following", "stopped", "outdated") if having(world, "primary") else []
    return [cluster for cluster in clusters if cluster.source is not world.primary]


def standbys(world: World) -> list[Caucus]:
    return world.direct_followers() if having(world, "primary") else []


OPERATIONS = {
    "follow": Operation(8, following.follow, lambda it: having(it, "empty", "outdated")),
    "chain": Operation(20, following.chain, lambda it: having(it, "empty", "outdated") if it.followers() else []),
    "stop": Operation(3, following.stop, World.followers),
    "resume": Operation(25, following.resume, lambda it: [one for one in having(it, "stopped") if it.is_current(one.source)]),
    "switch": Operation(5, following.switch, distant_clusters),
    "detach": Operation(1, following.detach, lambda it: having(it, "following", "stopped")),
    "promote": Operation(6, promotions.promote, World.direct_followers),
    "give-up": Operation(1, promotions.give_up, World.direct_followers),
    "round-trip": Operation(3, promotions.round_trip, standbys),
    "force": Operation(5, promotions.force, lambda it: having(it, "following", "stopped") + 2 * it.direct_followers()),
    "contest": Operation(10, promotions.contest, lambda it: standbys(it) if len(standbys(it)) == 2 else []),
    "reclaim": Operation(2, promotions.reclaim, standbys),
    "fail-back": Operation(4, promotions.fail_back, lambda it: having(it, "outdated")),
    "backup": Operation(1, restores.back_up, primary),
    "restore": Operation(3, restores.restore, World.direct_followers, etcd_weight=7),
    "accounts": Operation(3, following.change_accounts, primary),
    "rebalance": Operation(3, following.rebalance, lambda it: having(it, "primary")),
    "compact": Operation(1, following.compact, primary, etcd_weight=4),
    "acquire": Operation(2, following.lock, primary),
    "outage": Operation(2, following.outage, lambda it: [store for store in it.stores if store.role != "empty"]),
}


def enable_authentication(world: World) -> None:
    world.primary.v3("auth/user/add", "already exists", name="root", password=PASSWORD)
    world.primary.v3("auth/user/grant", user="root", role="root")
    world.primary.v3("auth/enable")
    world.has_authentication = True
    world.event("authentication")


def finish(world: World) -> None:
    """Requires that all leases end, and that the followers have the primary's accounts."""
    world.clients.end_leases(world.primary)
    world.await_accounts()
    world.check()


def run_steps(world: World, options: argparse.Namespace) -> None:
    if world.chance(0.8):
        world.add(Etcd(world.directory, options.etcd))
    for name in "ABC":
        world.add(Caucus(name, world.directory, options.caucus))
    if world.chance(0.3):
        enable_authentication(world)
    world.fault_rate = world.random.choice((0, 0.3, 0.7))
    world.check()
    for step in range(1, options.steps + 1):
        if not (names := [name for name in options.operations if OPERATIONS[name].targets(world)]):
            break
        [name] = world.random.choices(names, [OPERATIONS[name].weight_in(world) for name in names])
        target = world.random.choice(OPERATIONS[name].targets(world))
        roles = ", ".join(f"{store} {store.role} {store.source or ''}".strip() for store in world.stores)
        world.log(f"STEP {step}: {name} {target} ({roles})")
        OPERATIONS[name].run(world, target)
        world.check()
        world.events[name] += 1
    finish(world)


def run_seed(options: argparse.Namespace, seed: int) -> Verdict:
    verdict = Verdict(seed)
    try:
        with new_world(f"failover-{seed}", seed, keeps_logs=bool(options.seed)) as world:
            verdict.events = world.events
            run_steps(world, options)
    except Violation as violation:
        verdict.failure = str(violation)
    except Exception as error:  # noqa: BLE001 - the history has the traceback, and the other seeds continue
        verdict.failure = f"aborted: {error!r}"
    return verdict
