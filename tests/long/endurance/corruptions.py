"""Changes to a valid history that the checker must reject. Every run applies them to its own history."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace

from long.endurance.checker import JOURNAL, Message, Read, Record, Write, check
from suites.standby.checker import Violation

NAMES = ("lost write", "applied rejection", "torn transaction", "ignored condition", "reordered write", "early expiry",
         "stale read", "missing key", "wrong value", "missed event", "repeated event", "regressed progress")


def corruptions(it: Record) -> Iterator[tuple[str, Record]]:
    if isinstance(it, Write) and it.outcome == "applied" and all(it.changes.values()):
        yield "lost write", replace(it, revision=1 << 62)
        yield "applied rejection", replace(it, outcome="rejected", revision=0)
        yield "torn transaction", replace(it, outcome="unknown", changes=it.changes | {"/other": "value"})
        yield "ignored condition", replace(it, expected=dict.fromkeys(it.changes, it.revision))
        yield "reordered write", replace(it, floor=it.revision)
        if it.expiry:
            yield "early expiry", replace(it, expiry=math.inf)
    elif isinstance(it, Read) and it.state:
        (key, (_, revision)), *others = it.state.items()
        yield "stale read", replace(it, floor=it.revision + 1)
        yield "missing key", replace(it, state=dict(others))
        yield "wrong value", replace(it, state=it.state | {key: ("other", revision)})
    elif isinstance(it, Message) and it.events and it.watch != JOURNAL:
        yield "missed event", replace(it, events=it.events[1:])
        yield "repeated event", replace(it, events=it.events * 2)
        yield "regressed progress", replace(it, events=[], through=it.after - 1)


def undetected(history: Sequence[Record]) -> list[str]:
    """Applies each corruption to the first suitable record. Returns those that the checker accepts or that fit no record."""
    is_rejected: dict[str, bool] = {}
    for index, record in enumerate(history):
        for name, corrupt in corruptions(record):
            if name not in is_rejected:
                try:
                    check([*history[:index], corrupt, *history[index + 1:]])
                    is_rejected[name] = False
                except Violation:
                    is_rejected[name] = True
    return [name for name in NAMES if not is_rejected.get(name)]
