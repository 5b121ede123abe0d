"""Undo, compaction and the meaning of a time."""

from collections.abc import Sequence
from random import Random

from suites.backups.command import Command, Operation, timestamp
from suites.backups.store import Change, Record, Store
from suites.backups.world import APP, World

AMBIGUOUS = r"ambiguous.* revision \d+.* revision from \d+"
IMPRECISE = "warning: the last known state"


def check_time(world: World, store: Store, command: Command, period: int, revision: int, marks: Sequence[range]) -> None:
    """Checks the revision that a command chose for a period's second. `marks` has the revisions whose times it can read."""
    seconds, second = world.clock.periods, world.clock.periods[period]
    ends = [*store.period_ends, (store.period_ends[-1][0], store.latest)]
    candidates = [end for end, old, new in zip(ends, seconds, [*seconds[1:], second + 1], strict=True) if old <= second < new]
    if IMPRECISE in command.errors:
        is_right = revision <= max(last for _, last in (ends[period], *candidates))
    else:
        # Without the mark of the period, any moment at which the clock passed the second is a correct result.
        is_marked = any(ends[period][0] in revisions for revisions in marks)
        is_right = any(store.at(revision) in store.between(first, last, "")
                       for first, last in (ends[period], *([] if is_marked else candidates)))
        # The listed time of a backup selects that backup, even if writes followed within that second.
        is_right |= command.operation != "undo" and not is_marked and any(
            (one.cluster, one.revision, one.second) == (store.id, revision, second) for one in world.destination.all)
    world.require(is_right, "wrong-time",
                  f"{command} chose revision {revision}, but {timestamp(second)} ended at revision {ends[period][0]}")


def content(record: Record | None) -> tuple[str, str, str | None] | None:
    return (record.value, record.content_type, record.lease) if record else None


class Undo:
    """The commands of one undo: an optional preview, the undo, and its repetition after a fault."""

    def __init__(self, world: World, random: Random) -> None:
        self.world, self.store, self.period = world, world.main, world.past_period(random)
        self.prefix = random.choice([APP, APP, f"{APP}1/"])
        self.second, self.revision = world.clock.periods[self.period], self.store.period_ends[self.period][0]
        self.selector = random.choice(["revision", "time", "time", "age" if self.second < world.clock.now else "time"])
        self.arguments = {"revision": ["--to-revision", str(self.revision)], "time": ["--to-time", timestamp(self.second)],
                          "age": ["--to-time", f"{world.clock.now - self.second}s ago"]}[self.selector]
        self.preview: int | None = None
        self.meanings = world.undo_seconds.setdefault((self.prefix, self.arguments[1]), set())
        self.meanings.add(self.second)

    def run(self, mode: str) -> Operation:
        world, store, changes = self.world, self.store, list[Change]()
        self.command = command = Command("undo", "kv", "undo", "--prefix", self.prefix, *self.arguments, mode, *store.options,
                                         *["--preview-revision", self.preview] * bool(self.preview), steps=2)

        def may_make(change: Change) -> bool:
            if is_own := world.running is command and mode == "--yes" and change.key.startswith(self.prefix):
                changes.append(change)
            return is_own

        first = self.preview or store.latest
        store.authors.append(may_make)
        yield command
        store.authors.remove(may_make)
        by_time = self.selector != "revision"
        is_unclear = by_time and world.clock.repeats(self.second)
        others = {at for at, _ in store.states if at > first} - {change.revision for change in changes}
        is_done = world.succeeded(command, {
            "compacted": store.may_lack(0 if is_unclear else self.revision),
            "changed after the preview": others,
            "in the future": by_time and self.second > min(command.seconds),
            AMBIGUOUS: is_unclear,
            "several previews": self.selector == "age" and len(self.meanings) > 1,
            "recorded times only since": is_unclear,
        })
        if command.output:
            self.check(changes, first, is_done and mode == "--yes")
        elif not is_unclear:
            states = store.between(self.revision, store.period_ends[self.period][1], self.prefix)
            world.require(any(all(content(change.after) == content(state.get(change.key)) for change in changes)
                              for state in states), "wrong-state", f"the interrupted {command} made the changes {changes}")

    def check(self, changes: list[Change], first: int, is_applied: bool) -> None:
        world, store, command = self.world, self.store, self.command
        revision, preview = command.json()["to_revision"], command.json()["preview_revision"]
        target, previewed = store.at(revision, self.prefix), store.at(preview, self.prefix)
        world.require(preview == first if self.preview else preview >= first, "wrong-state", f"{command} previewed {preview}")
        if self.selector == "revision" or self.preview:
            world.require(target == store.at(self.revision, self.prefix), "guess",
                          f"{command} chose revision {revision} instead of {self.revision}")
        else:
            check_time(world, store, command, self.period, revision, [range(store.latest + 1)])
            is_unclear = world.clock.repeats(self.second) or world.clock.goes_back_after(self.period)
            world.require(IMPRECISE not in command.errors or is_unclear, "wrong-time", f"{command} warned of an exact time")
        for change in changes:
            world.require(change.before == previewed.get(change.key), "foreign-change", f"{command} overwrote {change}")
            world.require(content(change.after) == content(target.get(change.key)), "wrong-state", f"{command} made {change}")
        if is_applied:
            world.verdict.event("undo by revision" if self.selector == "revision" else "undo by time")
            states = store.between(preview, store.latest, self.prefix)
            missed = [key for key in {*target, *previewed} if not store.may_end(target.get(key))
                      and all(content(state.get(key)) != content(target.get(key)) for state in states)]
            world.require(not missed, "wrong-state", f"{command} did not undo {missed}")


def undo(world: World, random: Random) -> Operation:
    run = Undo(world, random)
    if random.random() < 0.4:
        yield from run.run("--dry-run")
        if run.command.code:
            return
        run.revision, run.preview = run.command.json()["to_revision"], run.command.json()["preview_revision"]
        yield None
    yield from run.run("--yes")
    if run.command.code and run.command.faults and run.selector != "age":
        yield None
        world.verdict.event("repetition")
        yield from run.run("--yes")


def compact(world: World, random: Random) -> Operation:
    """Compacts through etcd's API, which respects holds, or with the command, which breaks them."""
    store = world.main
    revision = store.period_ends[world.past_period(random)][0]
    is_repeated, store.compacted = revision <= store.compacted, max(store.compacted, revision)
    if random.random() < 0.3:
        store.call("POST", "/v3/kv/compaction", {"revision": revision}, ("compacted",) * is_repeated)
        world.verdict.event("etcd compaction", revision)
        store.check_history()
        return
    store.forced = max(store.forced, revision)
    yield (command := Command("compact", "compact", revision, *store.options, steps=1))
    if world.succeeded(command, {"compacted": is_repeated or "compact" in command.overlaps}):
        world.require(not store.read(f"revision={revision - 1}"), "wrong-state", f"{command} kept the earlier history")
        kept = store.read(f"revision={store.compacted}")
        world.require(kept and kept[1] == store.at(store.compacted), "history-lost", f"{command} changed a later state")
