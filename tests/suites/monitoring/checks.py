"""Expected values, and their comparison with the panels and the alerts."""

import dataclasses
import functools
import re
import time
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet

from suites.monitoring.prometheus import WINDOW_S, Prometheus, Target

# A steady state must appear on all panels at once within this time.
SETTLE_S = 40
# Other processes on the same disk can make these alerts true. deploy/prometheus/tests.yml covers them.
OF_THE_MACHINE = {"CaucusDiskFillsUp", "CaucusSlowDisk"}

Bounds = tuple[float, float]


def near(value: float, share: float = 0.25) -> Bounds:
    return value * (1 - share), value * (1 + share)


@dataclasses.dataclass(frozen=True)
class Expected:
    """The value of a panel: the `combine` of its series whose legends match. With `since`, it covers each second since then."""

    title: str
    value: float | Bounds
    legend: str = ".*"
    combine: Callable[[list[float]], float] = sum
    since: float | None = None


class Checker:
    def __init__(self, prometheus: Prometheus, targets: Sequence[Target]) -> None:
        self.prometheus = prometheus
        self.targets = targets
        self.compared: set[Target] = set()
        self.absent: set[str] = set()
        self.comparisons = self.mismatches = 0
        self.begun = self.phase_begun = time.time()

    def differences(self, expectations: Iterable[Expected]) -> Iterable[str]:
        read = functools.cache(self.prometheus.read)
        for expected in expectations:
            if not (targets := [it for it in self.targets if it.title == expected.title]):
                self.absent.add(expected.title)
                continue
            values = []
            for target in targets:
                for legend, found in read(target, expected.since):
                    if re.fullmatch(expected.legend, legend):
                        values += found
                        self.compared.add(target)
            low, high = expected.value if isinstance(expected.value, tuple) else (expected.value, expected.value)
            shown = expected.combine(values) if values or expected.combine is len else None
            if shown is None or not low <= shown <= high:
                subject = f'"{expected.title}" ({expected.combine.__name__} of {expected.legend})'
                wanted = f"{low:.4g}" if low == high else f"{low:.4g} to {high:.4g}"
                yield f"{subject} shows {'no data' if shown is None else f'{shown:.4g}'} instead of {wanted}"

    def settle(self, phase: str, expect: Callable[[], Iterable[Expected]], firing: AbstractSet[str] = frozenset(),
               passing: AbstractSet[str] = frozenset()) -> None:
        """Ends a phase once the panels match and exactly the `firing` alerts are active. Only `passing` may have fired too."""
        deadline = time.monotonic() + SETTLE_S
        time.sleep(WINDOW_S)
        while True:
            time.sleep(3)
            expectations = list(expect())
            found = list(self.differences(expectations))
            found += [f"{name} does not fire" for name in firing - self.prometheus.alerts("firing")]
            found += [f"{name} is active" for name in self.prometheus.alerts("pending|firing") - firing - OF_THE_MACHINE]
            if not found or time.monotonic() > deadline:
                break
        fired = self.prometheus.alerts("firing", self.phase_begun)
        self.report(phase, found + [f"{name} has fired" for name in fired - firing - passing - OF_THE_MACHINE])
        self.comparisons += len(expectations)
        self.phase_begun = time.time()

    def finish(self) -> None:
        """Checks that every query was compared, and that it selects its job."""
        found = [f'no expectation has covered "{it.title}" ({it.legend})' for it in self.targets if it not in self.compared]
        if self.absent:
            found.append(f"these panels are missing: {'; '.join(sorted(self.absent))}")
        if mixed := {it.title for it in self.targets if self.prometheus.read(it, job="absent")}:
            found.append(f"these panels ignore the selected job: {'; '.join(sorted(mixed))}")
        self.report("coverage", found)

    def report(self, phase: str, found: Sequence[str]) -> None:
        self.mismatches += len(found)
        heading = f"{time.time() - self.begun:3.0f} s  {phase}: {'FAILED' if found else 'ok'}"
        print(heading, *found, sep="\n         ", flush=True)
