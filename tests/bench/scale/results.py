"""The layouts and the workloads of the benchmark, and the figures of its turns."""

import dataclasses
import json
import pathlib
import statistics
from typing import Any

from harness.cluster import ALL_ROLES
from harness.system import Failed

WORKLOADS = ("put", "get")

SMALL, LARGE = "3", "12"

ROLES = {"all roles": ALL_ROLES, "data": ("router", "shard"), "placement": ("placement",), "shard": ("shard",),
         "router": ("router",)}
MEMBER = "member"


@dataclasses.dataclass
class Layout:
    """A cluster. Each node is a key of `ROLES`, or an etcd `MEMBER`."""

    title: str
    nodes: list[str]

    def is_etcd(self) -> bool:
        return MEMBER in self.nodes

    def role(self, node: int, leader: int | None) -> str:
        if self.is_etcd():
            return "leader" if node == leader else "follower"
        return f"{self.nodes[node]}, oracle" if node == leader else self.nodes[node]


LAYOUTS = {
    **{str(count): Layout(f"Caucus, {count} nodes", ["all roles"] * count) for count in (3, 6, 12)},
    "dedicated": Layout("Caucus, 12 data + 3 placement", ["placement"] * 3 + ["data"] * 12),
    "routers": Layout("Caucus, 6 router + 6 shard + 3 placement", ["placement"] * 3 + ["shard"] * 6 + ["router"] * 6),
    **{f"etcd-{count}": Layout(f"etcd, {count} members", [MEMBER] * count) for count in (3, 5)},
}


@dataclasses.dataclass
class Turn:
    """One period of load on one cluster."""

    layout: str
    workload: str
    operations: int
    errors: int
    # The CPU time of each node.
    cpu_s: list[float]
    # The index of the oracle's node, or of etcd's leader, after the turn.
    leader: int | None
    oracle_requests: float
    # The cores that all other clusters used during the turn.
    idle_cores: float
    # Each component's fraction of the CPU time, in a profiled turn.
    shares: dict[str, float] = dataclasses.field(default_factory=dict)

    def capacity(self) -> float:
        return self.operations / max(self.cpu_s)

    def cpu_us(self) -> float:
        return 1e6 * sum(self.cpu_s) / self.operations

    def busiest(self) -> str:
        return LAYOUTS[self.layout].role(self.cpu_s.index(max(self.cpu_s)), self.leader)


@dataclasses.dataclass
class Results:
    """The conditions of a run, and its turns in chronological order."""

    run: dict[str, Any]
    turns: list[Turn]
    profiled: list[Turn]

    def rounds(self, layout: str, workload: str) -> list[Turn]:
        return [turn for turn in self.turns if (turn.layout, turn.workload) == (layout, workload)]

    def layouts(self) -> list[str]:
        return list(dict.fromkeys(turn.layout for turn in self.turns))

    def capacity(self, layout: str, workload: str) -> float:
        return statistics.median(turn.capacity() for turn in self.rounds(layout, workload))

    def ratio(self, layout: str, workload: str) -> float | None:
        """The ratio to three Caucus nodes. It is computed per round, so that drift in the machine's speed cancels out."""
        pairs = zip(self.rounds(layout, workload), self.rounds(SMALL, workload), strict=False)
        ratios = [turn.capacity() / baseline.capacity() for turn, baseline in pairs]
        return statistics.median(ratios) if ratios else None


def read(file: pathlib.Path) -> Results:
    try:
        saved = json.loads(file.read_text("utf-8"))
        return Results(saved["run"], [Turn(**turn) for turn in saved["turns"]], [Turn(**turn) for turn in saved["profiled"]])
    except (KeyError, TypeError, ValueError) as error:
        raise Failed(f"{file} is not a report of this benchmark: {error!r}") from error
