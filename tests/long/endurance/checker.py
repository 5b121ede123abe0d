"""The rules about histories and resource usage. The module performs no I/O.

One watch, the journal, claims an order of all changes. The writes must explain that order, and the order must explain every
read and every other watch. No value is written twice, so a value identifies its write.
"""

import bisect
import collections
import dataclasses
import statistics
from collections.abc import Sequence
from typing import Literal

from suites.standby.checker import require, require_same

JOURNAL = "journal"
GROWTH_MAX = 1.2
# The value and the modification revision of each key.
State = dict[str, tuple[str, int]]
# A revision, a key, and its new value or None for a deletion.
Event = tuple[int, str, str | None]


@dataclasses.dataclass
class Write:
    changes: dict[str, str | None]
    # The modification revisions that the write requires, with 0 for a missing key. Every deletion has one.
    expected: dict[str, int]
    # The highest revision that a client of the same protocol had received when the request began.
    floor: int
    outcome: Literal["applied", "rejected", "unknown"] = "unknown"
    revision: int = 0
    # The earliest time at which the write's lease or session may end.
    expiry: float | None = None


@dataclasses.dataclass
class Read:
    prefix: str
    state: State
    revision: int
    floor: int


@dataclasses.dataclass
class Message:
    """A watch's claim that `events` are all changes above the revision `after`, up to `through`."""

    watch: str
    prefix: str
    after: int
    through: int
    events: list[Event]
    time: float


Record = Write | Read | Message


class Order:
    def __init__(self, history: Sequence[Record]) -> None:
        messages = [it for it in history if isinstance(it, Message) and it.watch == JOURNAL]
        self.events = sorted((event for it in messages for event in it.events), key=lambda event: event[0])
        self.times = {event[0]: it.time for it in messages for event in it.events}
        self.by_key = collections.defaultdict[str, list[Event]](list)
        self.changes = collections.defaultdict[int, dict[str, str | None]](dict)
        for revision, key, value in self.events:
            require(key not in self.changes[revision], "repeated-number", f"{key} changed twice at revision {revision}")
            self.by_key[key].append((revision, key, value))
            self.changes[revision][key] = value

    def get(self, key: str, revision: int) -> tuple[str, int]:
        """A missing key has the modification revision 0."""
        events = self.by_key[key]
        count = bisect.bisect_right(events, revision, key=lambda event: event[0])
        modified, _, value = events[count - 1] if count else (0, key, None)
        return ("", 0) if value is None else (value, modified)

    def state(self, prefix: str, revision: int) -> State:
        return {key: found for key in self.by_key if key.startswith(prefix) and (found := self.get(key, revision))[1]}

    def between(self, prefix: str, after: int, through: int) -> list[Event]:
        first, end = (bisect.bisect_right(self.events, it, key=lambda event: event[0]) for it in (after, through))
        return [event for event in self.events[first:end] if event[1].startswith(prefix)]

    def explains(self, write: Write, revision: int) -> bool:
        return (self.changes[revision] == write.changes and revision > write.floor
                and all(self.get(key, revision - 1)[1] == expected for key, expected in write.expected.items()))


def check_writes(order: Order, writes: Sequence[Write]) -> None:
    authors: dict[int, Write] = {}
    unknown = collections.defaultdict[frozenset[object], list[Write]](list)
    for write in writes:
        if write.outcome == "applied":
            require(write.revision not in authors, "repeated-number", f"{write} shares its revision")
            require(order.changes[write.revision] == write.changes, "lost-write", f"the journal lacks {write}")
            require(order.explains(write, write.revision), "wrong-state", f"{write} violates its condition or real time")
            authors[write.revision] = write
        elif write.outcome == "unknown":
            unknown[frozenset(write.changes.items())].append(write)
        elif write.revision:
            require(any(order.get(key, write.revision)[1] != expected for key, expected in write.expected.items()),
                    "unjustified-failure", f"the condition of {write} was true")
    for revision in sorted(order.changes.keys() - authors.keys()):
        candidates = unknown[frozenset(order.changes[revision].items())]
        if author := next((it for it in candidates if order.explains(it, revision)), None):
            candidates.remove(author)
            authors[revision] = author
            continue
        for key, value in order.changes[revision].items():
            previous = authors.get(order.get(key, revision - 1)[1])
            expiry = previous.expiry if previous and value is None else None
            require(expiry, "wrong-state", f"no write explains the change of {key} at revision {revision}")
            require(expiry and order.times[revision] >= expiry, "lost-write", f"{key} expired early, at revision {revision}")


def check(history: Sequence[Record]) -> None:
    """Raises the first violation. The journal must have passed the last change."""
    order = Order(history)
    check_writes(order, [it for it in history if isinstance(it, Write)])
    for it in history:
        if isinstance(it, Read):
            subject = f"the read of {it.prefix} at revision {it.revision}"
            require(it.revision >= it.floor, "wrong-state", f"{subject} began after revision {it.floor}")
            require_same(order.state(it.prefix, it.revision), it.state, "wrong-state", subject)
        elif isinstance(it, Message):
            events = order.between(it.prefix, it.after, it.through)
            require(it.through >= it.after and it.events == events, "lost-history", f"{it} should have the events {events}")


def levels(samples: Sequence[float]) -> tuple[float, float]:
    """Returns the upper quartile of the second quarter and the lower one of the last, so that no peak counts as growth."""
    quarter = len(samples) // 4
    return statistics.quantiles(samples[quarter:2 * quarter])[2], statistics.quantiles(samples[-quarter:])[0]


def grows(samples: Sequence[float], allowance: float) -> bool:
    early, late = levels(samples)
    return late > GROWTH_MAX * early + allowance
