"""The operations on a destination."""

import itertools
from random import Random

from suites.backups.command import DAY_S, Command, Operation
from suites.backups.destination import Backup, Deletion
from suites.backups.world import APP, World

CLAIM_TIMEOUT_S = 60
DELETIONS = {"prune", "delete"}
# The operations during which a cluster takes no backups.
RECORDED = {"restore", "import-etcd", "import-snapshot", "import-zookeeper"}
MISSING = "no backup|is missing|No such file"


def backup(world: World, random: Random, steps: int = 14) -> Operation:
    store = world.neighbour if world.is_shared and random.random() < 0.3 else world.main
    destination, is_full = world.destination, random.random() < 0.4
    store.observe()
    first, known, earlier = store.latest, len(destination.all), destination.existing()
    command = Command("backup", "backup", "create", destination.address, *["--full"] * is_full, *world.encryption,
                      *store.options, steps=steps)
    yield command
    is_claimed = any(abs(claim - second) < CLAIM_TIMEOUT_S for claim in destination.claims for second in command.seconds)
    if command.faults - {"paused"}:
        destination.claims += command.seconds
    if not world.succeeded(command, {
        "another backup is in progress": is_claimed or "backup" in command.overlaps,
        # A successor or a prune discards the files of a run that has lost its claim.
        "No such file": "backup" in command.overlaps and "paused" in command.faults,
        # A restore or an import starts a generation, and one run never spans two.
        "unfinished|replaced": store is world.main and command.overlaps & RECORDED,
        "compacted": store.compacted > first,
    }):
        return
    if not command.faults and not command.overlaps:
        destination.claims.clear()
    published = {one.name: one for one in destination.all[known:]}
    for row in command.json():
        if not (made := published.get(row["backup"])):
            world.require(False, "backup-lost", f"{command} reported {row['backup']}, which it has not published")
            continue
        made.is_reported = True
        world.require(made.is_deleted or made.is_released or destination.has_chain(made), "backup-lost",
                      f"{command} reported {made.name}, whose base is missing")
        if made.second not in command.seconds:
            world.verdict.event("resumed backup", made.name)
    current = [one for one in (*earlier, *published.values()) if one.cluster == store.id and one.revision >= first
               and (destination.has_chain(one) or command.overlaps & DELETIONS) and not (is_full and one.after)]
    world.require(current, "wrong-state", f"{command} succeeded, but no such backup reaches revision {first}")


def prune(world: World, random: Random) -> Operation:
    destination, cluster = world.destination, random.choice(["", world.main.id])
    age_s, earlier = random.choice([1, 1, 1, 10, 100, 14 * DAY_S]), destination.existing(cluster)
    known = len(destination.all)
    if not earlier:
        return
    command = Command("prune", "backup", "delete", destination.address, "--older-than", f"{age_s}s",
                      *["--cluster", cluster] * bool(cluster), steps=6)

    def is_superseded(one: Backup, now: int) -> bool:
        return any(full.cluster == one.cluster and full.after is None and full.order > one.order and full.second <= now - age_s
                   for full in (*earlier, *destination.all[known:]))

    def may_delete(one: Backup) -> bool:
        # Only a wrong clock makes a backup weeks old. The backups reveal that unless most of their gaps are long.
        own = [other for other in earlier if other.cluster == one.cluster]
        gaps = [new.second - old.second > DAY_S for old, new in itertools.pairwise(own) if old.revision != new.revision]
        if age_s > DAY_S and 2 * sum(gaps) <= len(gaps) and not command.overlaps & {"backup", *DELETIONS}:
            return False
        now = max(command.seconds, default=0)
        return one.cluster.startswith(cluster) and one.second <= now - age_s and is_superseded(one, now)

    # A stalled run can extend an expired chain after the listing. That backup is pruned with its chain.
    deletion = Deletion(may_delete, lambda one: one in destination.all[known:] and is_superseded(one, max(command.seconds)))
    destination.deletions.append(deletion)
    yield command
    destination.deletions.remove(deletion)
    if not world.succeeded(command, {"no backup": all(one.is_deleted for one in earlier)}):
        return
    # Times that contradict the order of the backups, or an unreadable manifest, justify keeping more.
    if age_s > DAY_S or "I/O error" in command.faults or command.overlaps & {"backup", *DELETIONS}:
        return
    for one in earlier:
        seconds = [other.second for other in earlier if other.cluster == one.cluster]
        world.require(one.is_deleted or seconds != sorted(seconds) or not is_superseded(one, min(command.seconds)),
                      "wrong-state", f"{command} kept {one.name}")


def delete(world: World, random: Random) -> Operation:
    destination = world.destination
    if not destination.existing():
        return
    chosen = random.choice(destination.existing())
    deletion = Deletion(lambda one: one.name == chosen.name, lambda one: one.cluster == chosen.cluster and chosen.is_deleted)
    destination.deletions.append(deletion)
    yield (command := Command("delete", "backup", "delete", destination.address, chosen.name, steps=4))
    destination.deletions.remove(deletion)
    if world.succeeded(command, {MISSING: command.overlaps & DELETIONS}):
        world.require(chosen.is_deleted, "wrong-state", f"{command} kept the backup")


def verify(world: World, random: Random) -> Operation:
    destination = world.destination
    if destination.promised() and random.random() < 0.25:
        yield from corrupt(world, random)
        return
    earlier, known = destination.existing(), len(destination.all)
    newest = {one.cluster: one for one in earlier}.values()
    is_sound = bool(newest) and all(map(destination.has_chain, newest))
    yield (command := Command("verify", "backup", "verify", destination.address, *world.key, steps=8))
    later = destination.all[known:]
    has_lost = any(one.is_deleted for one in earlier) or not all(map(destination.has_chain, later))
    if world.succeeded(command, {MISSING: not is_sound or has_lost}):
        world.require(is_sound or has_lost or later, "wrong-verdict", f"{command} passed, but the newest backup has no chain")


def flip_bit(data: bytes, random: Random) -> bytes:
    flipped = bytearray(data)
    flipped[int(random.random() * len(flipped))] ^= 1
    return bytes(flipped)


def corrupt(world: World, random: Random) -> Operation:
    """Flips a bit of a part for the duration of two commands, during which no other command runs."""
    chosen, address = random.choice(world.destination.promised()), world.destination.address
    path, intact = random.choice(list(chosen.files.items())[1:])
    if not intact:
        return
    chosen.replace(path, flip_bit(intact, random))
    world.verdict.event("corrupt part", path)
    commands = [Command("verify", "backup", "verify", address, *world.key, steps=0)]
    # Another chain can reach the revision of an incremental backup.
    if chosen.after is None:
        commands.append(Command("restore", "restore", address, chosen.name, "--prefix", APP, "--to-prefix", "/corrupt/",
                                *world.key, *world.main.options, steps=0))
    for command in commands:
        yield command
        world.require(not world.succeeded(command, {"corrupt": True}), "wrong-verdict", f"{command} accepted a corrupt part")
    chosen.replace(path, intact)
