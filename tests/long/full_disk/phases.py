"""The course of one seed, and its checks."""

import argparse
import contextlib
import dataclasses
import functools
import json
import pathlib
import shutil
import tempfile
import time
import traceback

from lib.pyharness import cli
from lib.pyharness.exits import KEPT_LOGS, UnexpectedExit
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import NODES, Failed
from long.full_disk.filling import Filler
from long.full_disk.ledger import Block
from long.full_disk.plan import RESERVE_BYTES, Plan, draw
from long.full_disk.remedies import Operator
from long.full_disk.volumes import Volume
from long.full_disk.world import World

RESUME_S = 120
HEALTHY_S = 120
LEASES = 6
DELETES_PER_GROUP = 4
SMALL_BYTES = 300
# The amount that the cluster must accept after the remedy, so that a node just above its reserve does not pass.
LATER_BYTES = 8 * MEBIBYTE


@dataclasses.dataclass
class Verdict:
    plan: Plan
    failure: str = ""
    logs: pathlib.Path | None = None
    remedies: list[str] = dataclasses.field(default_factory=list)
    resumed_s: float = 0
    seconds: float = 0


@dataclasses.dataclass
class Witnesses:
    """The data with which the run checks the service. Each group has a probe, and keys for small deletes."""

    probes: list[Block]
    deletable: list[Block]
    leases: list[str]
    # A revision whose compaction frees almost no space, and so is no remedy.
    early_revision: int


def await_health(world: World) -> None:
    deadline = time.monotonic() + HEALTHY_S
    while problems := world.problems():
        if time.monotonic() > deadline:
            raise Failed(f"the cluster is not healthy after {HEALTHY_S} s: {problems[0]}")
        world.pause()


def set_up(world: World) -> Witnesses:
    await_health(world)
    names = [f"/kept/{number}/" for number in range(50)]
    directories = {world.call("a lookup", f"/v1/ring?key={name}key")["group"]: name for name in names}
    if len(directories) != len(world.call("a listing of the groups", "/v1/groups")):
        raise Failed("a group has no probe")
    probes = [world.ledger.block(f"{name}probe/", 1, SMALL_BYTES) for name in directories.values()]
    deletable = [world.ledger.block(f"{name}{number}/", 2, SMALL_BYTES)
                 for name in directories.values() for number in range(DELETES_PER_GROUP)]
    for block in (*probes, *deletable, *probes):
        revision = world.require("a put", functools.partial(world.put, block))["revision"]
    leases = [world.call("a lease grant", "/v1/leases", {"ttl": 3600})["lease"] for _ in range(LEASES)]
    return Witnesses(probes, deletable, leases, revision)


def check_data(world: World, witnesses: Witnesses) -> None:
    for block in world.ledger.blocks.values():
        world.verify(block)
    for lease in witnesses.leases:
        world.call("a keepalive", f"/v1/leases/{lease}/keepalive", {})


def check_service(world: World, witnesses: Witnesses) -> None:
    """Checks the requests that must work on a low disk."""
    for block in witnesses.deletable:
        world.require("a small delete on a low disk", functools.partial(world.write, block, None))
    world.call("a compaction on a low disk", "/v1/compact", {"revision": witnesses.early_revision})
    check_data(world, witnesses)
    world.supervise()
    world.event("reads, small deletes, keepalives and a compaction have worked")


def recover(world: World, witnesses: Witnesses, operator: Operator) -> float:
    """Follows the advice until the cluster is healthy. Returns the seconds from the remedy until writes have resumed.

    Writes have resumed once no disk is full and all groups accept writes. A disk that fills up again revokes that.
    """
    begin, was_blocked, resumed_s = time.monotonic(), True, 0.0
    while True:
        problems = world.problems()
        is_full = any(problem.kind == "disk_full" for problem in problems) or len(world.nodes) < NODES
        is_blocked = is_full or (was_blocked and not all(world.put(probe).is_ok() for probe in witnesses.probes))
        seconds = time.monotonic() - (operator.remedied_at or begin)
        if is_blocked or was_blocked:
            resumed_s = seconds
        state = f"(remedies: {', '.join(operator.remedies) or 'none'}): {problems[0] if problems else world.last_refusal}"
        if resumed_s > RESUME_S:
            raise Failed(f"writes have not resumed on all nodes within {RESUME_S} s {state}")
        if was_blocked and not is_blocked:
            world.event("writes have resumed")
        if not problems and not is_blocked:
            return resumed_s
        if seconds > RESUME_S + HEALTHY_S:
            raise Failed(f"the cluster is not healthy after {RESUME_S + HEALTHY_S} s {state}")
        was_blocked = is_blocked
        operator.follow(problems)
        world.pause()


def check_replicas(world: World) -> None:
    """A check is incomplete while a replica catches up."""
    deadline = time.monotonic() + HEALTHY_S
    while (done := world.run("group", "verify", "-o", "json")).returncode:
        results = {it["result"] for it in json.loads(done.stdout or "[]")}
        if results - {"consistent", "incomplete"} or time.monotonic() > deadline:
            raise Failed(f"the consistency check failed: {done.stdout.strip()} {done.stderr.strip()}")
        world.pause(2)


def exercise(world: World, verdict: Verdict) -> None:
    witnesses, filler = set_up(world), Filler(world)
    filler.reach_reserve()
    check_service(world, witnesses)
    # The nodes may have freed some space during the checks, and the remedy must start from full disks.
    filler.fill(set(world.plan.nodes))
    if world.plan.overruns:
        filler.overrun()
    operator = Operator(world)
    verdict.remedies = operator.remedies
    verdict.resumed_s = recover(world, witnesses, operator)
    world.exhausted.clear()
    filler.write(LATER_BYTES)
    await_health(world)
    check_data(world, witnesses)
    check_replicas(world)
    await_health(world)
    world.supervise()


def run_on_volumes(options: argparse.Namespace, logs: pathlib.Path, verdict: Verdict) -> None:
    plan = verdict.plan
    with contextlib.ExitStack() as stack:
        directory, volumes = stack.enter_context(cli.scratch(options)), {}
        for node in range(1, NODES + 1):
            volumes[node] = Volume(directory / f"disk{node}", plan.volume_gib, plan.usable_bytes(node))
            stack.callback(volumes[node].close)
        for node in plan.nodes:
            volumes[node].leave(RESERVE_BYTES + plan.room_bytes)
        world = World(logs, options.caucus, plan, volumes)
        world.event(f"seed {plan.seed}: {plan}")
        stack.enter_context(world)
        stack.callback(world.save_state)
        exercise(world, verdict)


def run_seed(options: argparse.Namespace, seed: int) -> Verdict:
    KEPT_LOGS.mkdir(parents=True, exist_ok=True)
    logs = pathlib.Path(tempfile.mkdtemp(prefix=f"full-disk-{seed}-", dir=KEPT_LOGS))
    verdict, begin = Verdict(draw(seed, options.room_mib), logs=logs), time.monotonic()
    try:
        run_on_volumes(options, logs, verdict)
    except (Failed, UnexpectedExit) as error:
        verdict.failure = str(error)
    except Exception:  # noqa: BLE001 - the other seeds continue
        verdict.failure = traceback.format_exc()
    if not verdict.failure and not options.seed:
        shutil.rmtree(logs)
        verdict.logs = None
    verdict.seconds = time.monotonic() - begin
    return verdict
