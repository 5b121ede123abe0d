"""The last backup of a seed, which a command or the schedule takes after lasting damage to the newest chain."""

import itertools
from random import Random

from lib.pyharness.cluster import REQUEST_TIMEOUT_S
from lib.pyharness.system import await_condition
from suites.backups.backups import flip_bit
from suites.backups.command import Command, Operation
from suites.backups.restores import Copy, Restore
from suites.backups.store import SHORT_TTL_S
from suites.backups.world import APP, World

# Whether the schedule takes the backup, whether the cluster is idle, and the state of the chain. The seeds take turns.
CASES = list(itertools.product((False, True), (False, True), ("incomplete chain", "corrupt chain", "intact chain")))
HOUR_S = 3600


def create(world: World, is_full: bool) -> Operation:
    yield (command := Command("backup", "backup", "create", world.destination.address, *["--full"] * is_full, *world.encryption,
                              *world.main.options, steps=0))
    world.succeeded(command, {})


def run_schedule(world: World, is_full: bool) -> None:
    """The shortest interval is a minute of the monotonic clock, but a starting node takes an overdue backup at once."""
    store = world.main
    world.tick(HOUR_S + 1)
    settings = [f"to={world.destination.address}", *(f"key_file={file}" for file in world.key[1:]), "every_minutes=60",
                f"full_every_hours={1 if is_full else 90 * 24}", "keep_days=0", "unencrypted=true"]
    store.settings += [word for setting in settings for word in ("--set", f"backup.{setting}")]
    store.environment = world.environment
    store.kill(1)
    store.restart(1)
    # The counter appears after the first success, even if that has written nothing.
    await_condition("scheduled backup", lambda: "\ncaucus_backup_written_bytes_total " in store.scrape(),
                    REQUEST_TIMEOUT_S, 0.1)
    world.verdict.event("scheduled backup")
    world.destination.observe()
    # A restart skips the reserved revisions, which `observe` would read one by one.
    if newest := store.read("consistency=global"):
        store.record(*newest)


def repair(world: World, random: Random) -> Operation:
    """The backup must restore. Only a full one promises that after a corruption, because no other reads the earlier parts."""
    store, destination = world.main, world.destination
    is_scheduled, is_idle, state = CASES[(world.verdict.seed - 1) % len(CASES)]
    is_full = state == "corrupt chain" or (state == "intact chain" and random.random() < 0.5)
    for lease, ttl in store.leases().items():
        if ttl == SHORT_TTL_S:
            store.call("DELETE", f"/v1/leases/{lease}", refusals=("not_found",))
    yield from create(world, is_full and is_idle)
    earlier = destination.existing(store.id)
    start = max(index for index, one in enumerate(earlier) if one.after is None)
    link, path, intact = random.choice([(one, *part) for one in earlier[start:] for part in list(one.files.items())[1:]])
    world.verdict.event(state, path)
    if state != "intact chain":
        link.replace(path, flip_bit(intact, random) if intact and state == "corrupt chain" else None)
    if not is_idle:
        store.write({f"{APP}permanent": world.name(store.name)})
        store.observe()
    expected = store.at(store.latest)
    if is_scheduled:
        run_schedule(world, is_full)
    else:
        yield from create(world, is_full)
    newest = destination.existing(store.id)[-1]
    world.require(store.at(newest.revision) == expected, "wrong-state", f"the newest backup {newest.name} is outdated")
    if is_full or (state == "intact chain" and not is_idle):
        world.require((newest.after is None) == is_full, "wrong-state", f"the newest backup {newest.name} has the wrong kind")
    run = Restore(Copy(world, store, APP, world.neighbour, "/repaired/"), newest, "name", random, steps=0)
    yield from run.run()
    world.require(run.command.code == 0, "backup-lost", f"{newest.name}, which follows the {state}, does not restore")
