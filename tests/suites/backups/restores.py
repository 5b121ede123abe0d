"""Restores, and the model of a copy, which imports share."""

import re
from random import Random

from suites.backups.backups import MISSING
from suites.backups.command import Command, Operation, timestamp
from suites.backups.destination import Backup
from suites.backups.history import AMBIGUOUS, check_time
from suites.backups.store import SHORT_TTL_S, Change, Record, State, Store, differences
from suites.backups.world import APP, COPY, World

OCCUPIED = "already contains keys|another client has written"


class Copy:
    """The keys that a restore or an import writes under a prefix."""

    def __init__(self, world: World, source: Store, prefix: str, target: Store, to_prefix: str) -> None:
        self.world, self.source, self.prefix, self.target, self.to_prefix = world, source, prefix, target, to_prefix
        self.written: State = {}
        self.cleared = 0
        # Only an import that is documented to do so may replace the value of a client.
        self.overwrites = False
        # A request can outlive a killed command, so the permission does not end.
        target.authors.append(self.may_make)

    def may_make(self, change: Change) -> bool:
        if not change.key.startswith(self.to_prefix):
            return False
        if not change.after:
            return self.written.pop(change.key, None) == change.before
        is_own = change.before in (None, self.written.get(change.key))
        self.written[change.key] = change.after
        if not (is_own or self.overwrites):
            return False
        original = self.prefix + change.key.removeprefix(self.to_prefix)
        return any(original in state and state[original].value == change.after.value for _, state in self.source.states)

    def client_keys(self) -> set[str]:
        return {key for revision, key, _ in self.target.client_writes
                if revision > self.cleared and key.startswith(self.to_prefix)}

    def clear(self) -> None:
        """Deletes a partial copy, as the manual advises before another run."""
        self.target.clear(self.to_prefix)
        self.cleared, self.written = self.target.latest, {}

    def is_contested(self, command: Command) -> bool:
        """Whether the command may find a client's key, or a late write of an interrupted run."""
        return bool(self.client_keys() or (self.cleared and self.written and "already contains" in command.errors))

    def expected(self, state: State) -> State:
        return {self.to_prefix + key.removeprefix(self.prefix): record for key, record in state.items()}

    def found(self) -> State:
        """A key with a short lease counts once it was written, because it can expire before the model reads it."""
        expiring = {key: record for key, record in self.written.items() if record.ttl == SHORT_TTL_S}
        return expiring | self.target.at(self.target.latest, self.to_prefix)

    def compare(self, state: State, *fields: str) -> str:
        """Describes the differences from a state of the source, except in the keys that clients have written."""
        ignored = self.client_keys()
        return differences(*({key: [getattr(record, field) for field in fields] for key, record in keys.items()
                              if key not in ignored} for keys in (self.found(), self.expected(state))))

    def check(self, command: Command, revision: int, *fields: str) -> None:
        state, require = self.source.at(revision, self.prefix), self.world.require
        wrong = self.compare(state, "value", "ttl", *fields)
        if not require(not wrong, "wrong-state", f"after {command}, {wrong}"):
            return
        found, ttls, ignored = self.found(), self.target.leases(), self.client_keys()
        pairs: set[tuple[str, str | None]] = set()
        for key, original in self.expected(state).items():
            if original.lease and key not in ignored and (ttl := ttls.get(found[key].lease or "")):
                pairs |= {(original.lease, found[key].lease)} if original.ttl > SHORT_TTL_S else set()
                self.world.verdict.event("restored lease", key)
                require(self.is_true(command, original, ttl), "wrong-lease",
                        f"after {command}, {key} has the TTL {ttl} instead of {original.ttl}")
            elif original.ttl > SHORT_TTL_S and key not in ignored:
                require(False, "wrong-lease", f"after {command}, the lease of {key} does not exist")
        require(all(len(set(side)) == len(pairs) for side in zip(*pairs, strict=True)), "wrong-lease",
                f"{command} merged or split leases: {pairs}")

    def is_true(self, command: Command, original: Record, ttl: int) -> bool:
        """The TTL of an ended lease can be unknown. An earlier restore can also have granted its ID with another TTL."""
        return ttl == original.ttl or (self.source.may_end(original) and (
            bool(re.search("warning: .*TTL", command.errors)) or (original.lease, ttl) in self.world.saved_leases))

    def check_backups(self, command: Command) -> None:
        """Requires that no backup has a part of the copy."""
        revisions = [record.revision for record in self.written.values()]
        for one in self.world.destination.existing(self.target.id) if revisions else ():
            self.world.require(not min(revisions) <= one.revision < max(revisions), "wrong-state",
                               f"{one.name} holds a part of the keys of {command}")

    def abandon(self) -> Operation:
        yield (command := Command("abandon", "restore", "--abandon", "--prefix", self.to_prefix, *self.target.options, steps=0))
        self.world.succeeded(command, {})


def restore(world: World, random: Random) -> Operation:
    """Restores a prefix into the cluster that is in use."""
    if not world.destination.promised():
        return
    chosen, target = random.choice(world.destination.promised()), world.main
    copy = Copy(world, source_of(world, chosen), APP, target, f"{world.name(COPY)}/")
    world.targets.append(copy.to_prefix)
    selector = random.choice(["name", "newest", "revision", "time"])
    run = Restore(copy, chosen, selector, random, steps=4)
    yield from run.run()
    if run.command.code and run.command.faults and selector == "name":
        yield None
        copy.clear()
        world.verdict.event("repetition")
        run = Restore(copy, chosen, selector, random, steps=4)
        yield from run.run()
    world.targets.remove(copy.to_prefix)
    if run.command.code:
        yield from copy.abandon()
    target.clear(copy.to_prefix)


def restore_full(world: World, random: Random) -> Operation:
    if not world.destination.promised():
        return
    chosen, target = random.choice(world.destination.promised()), world.add_empty_store(random)
    copy = Copy(world, source_of(world, chosen), "", target, "")
    run = Restore(copy, chosen, random.choice(["name", "newest", "revision", "time"]), random, steps=12)
    yield from run.run()
    if run.command.code == 0:
        world.require(target.latest > chosen.revision, "wrong-state", f"revisions repeat after {run.command}")
        for key, value in world.ballast.items() if copy.source is world.main else ():
            found = target.call("GET", f"/v1/kv/{key}", refusals=("not_found",))
            world.require(found and found["value"] == value, "wrong-state", f"{key} differs after {run.command}")
    world.remove_store(target)


def restore_all(world: World, random: Random) -> Operation:
    """Ends a seed: every backup that was reported and not pruned must restore."""
    for chosen in world.destination.promised():
        copy = Copy(world, source_of(world, chosen), APP, world.neighbour, f"/{world.name('final')}/")
        yield from Restore(copy, chosen, "name", random, steps=0).run()
        copy.target.clear(copy.to_prefix)


def source_of(world: World, backup: Backup) -> Store:
    return next(store for store in world.stores if store.id == backup.cluster)


class Restore:
    """One run of `caucus restore`. `selector` is the way in which it selects a state of the cluster of `chosen`."""

    def __init__(self, copy: Copy, chosen: Backup, selector: str, random: Random, steps: int) -> None:
        self.world = world = copy.world
        self.copy, self.chosen, self.selector = copy, chosen, selector
        self.earlier, self.known = world.destination.existing(), len(world.destination.all)
        self.revision, self.period = chosen.revision, world.past_period(random)
        if selector == "revision" and chosen.after:
            # An overlapping backup can start before the full backup of its chain.
            first = max([chosen.after, *(one.revision for one in self.earlier
                                         if one.cluster == chosen.cluster and not one.after and one.order < chosen.order)])
            inside = [at for at, _ in copy.source.states if first < at < chosen.revision]
            self.revision = random.choice([chosen.revision, *inside])
        self.names_cluster = selector == "name" or random.random() < 0.7
        arguments = {"name": [chosen.name], "newest": [], "revision": ["--to-revision", str(self.revision)],
                     "time": ["--to-time", timestamp(world.clock.periods[self.period])]}[selector]
        arguments += ["--cluster", chosen.cluster] * (self.names_cluster and selector != "name")
        arguments += ["--prefix", copy.prefix, "--to-prefix", copy.to_prefix] * bool(copy.prefix)
        self.command = Command("restore" if copy.prefix else "restore-full", "restore", world.destination.address, *arguments,
                               *world.key, *copy.target.options, steps=steps)

    def run(self) -> Operation:
        world, copy, command, destination = self.world, self.copy, self.command, self.world.destination
        orphans = [one for one in destination.existing(self.chosen.cluster) if not destination.has_chain(one)]
        yield command
        seen = [*self.earlier, *destination.all[self.known:]]
        own = [one for one in seen if one.cluster == self.chosen.cluster]
        second, by_time = world.clock.periods[self.period], self.selector == "time"
        has_lost = self.chosen.is_deleted or self.chosen.is_released or any(one.is_deleted for one in own)
        has_orphan = self.selector in ("newest", "time") and (orphans or not all(map(destination.has_chain, own)))
        is_early = by_time and not any(one.after is None and one.second <= second for one in own if one in self.earlier)
        if world.succeeded(command, {
            MISSING: has_lost or has_orphan or is_early or (by_time and world.clock.repeats(second)),
            "several clusters": not self.names_cluster and own != seen,
            AMBIGUOUS: by_time and world.clock.repeats(second),
            OCCUPIED: copy.is_contested(command),
            "quota": copy.to_prefix in world.full_prefixes,
        }):
            self.check()
        elif "were deleted" in command.errors:
            world.verdict.event("cleanup of a failed restore")
            left = copy.target.at(copy.target.latest, copy.to_prefix).keys() - copy.client_keys()
            world.require(not left, "wrong-state", f"{command} reported a cleanup, but left {left}")

    def check(self) -> None:
        world, copy, command = self.world, self.copy, self.command
        revision, lasting = command.json()["revision"], [one for one in self.earlier if not one.is_deleted]
        own = [one for one in lasting if one.cluster == self.chosen.cluster]
        if not world.require(self.names_cluster or own == lasting, "guess", f"{command} chose one of several clusters"):
            return
        world.verdict.event(f"restore by {self.selector}")
        if self.selector == "time":
            check_time(world, copy.source, command, self.period, revision,
                       [range(one.after + 1, one.revision + 1) for one in own if one.after])
        else:
            is_right = all(revision >= one.revision for one in own) if self.selector == "newest" else revision == self.revision
            world.require(is_right, "wrong-state", f"{command} restored revision {revision}")
        copy.check(command, revision, "content_type", "version", *["create_revision"] * (not copy.prefix))
        copy.check_backups(command)
