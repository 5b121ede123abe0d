"""The result of one seed."""

import collections
import dataclasses
from typing import Literal

Violation = Literal["backup-modified", "backup-lost", "foreign-change", "history-lost", "wrong-state", "wrong-lease",
                    "wrong-time", "wrong-verdict", "guess", "unjustified-failure", "aborted"]


@dataclasses.dataclass
class Verdict:
    seed: int
    trace: list[str] = dataclasses.field(default_factory=list)
    # The first violation of each kind, in order. A later one can be a consequence of an earlier one.
    violations: dict[Violation, str] = dataclasses.field(default_factory=dict)
    # By operation and outcome.
    commands: collections.Counter[tuple[str, str]] = dataclasses.field(default_factory=collections.Counter)
    events: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)

    def require(self, condition: object, kind: Violation, otherwise: str) -> bool:
        if not condition:
            self.violations.setdefault(kind, otherwise)
            self.trace.append(f"VIOLATION {kind}: {otherwise}")
        return bool(condition)

    def event(self, name: str, detail: object = "") -> None:
        self.events[name] += 1
        self.trace.append(f"{name} {detail}")
