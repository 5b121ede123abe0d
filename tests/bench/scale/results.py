"""The layouts, the loads and the methods of the benchmark, and the figures of its turns."""

import dataclasses
import json
import pathlib
import statistics
from typing import Any, NamedTuple

from lib.pyharness.cluster import ALL_ROLES
from lib.pyharness.system import Failed

WORKLOADS = ("put", "get")
CLIENTS = {"grpc": "etcd's API", "http": "HTTP", "hints": "HTTP with hints"}
METHODS = ("cpu", "quota")

SMALL, LARGE, CONTROL = "3", "12", "control"

ROLES = {"all roles": ALL_ROLES, "data": ("router", "shard"), "placement": ("placement",), "shard": ("shard",),
         "router": ("router",)}
MEMBER = "member"


@dataclasses.dataclass
class Layout:
    """`copies` independent clusters. Each node is a key of `ROLES`, or an etcd `MEMBER`."""

    title: str
    nodes: list[str]
    copies: int = 1

    def is_etcd(self) -> bool:
        return MEMBER in self.nodes

    def size(self) -> int:
        return len(self.nodes) * self.copies

    def role(self, node: int, is_leader: bool) -> str:
        if self.is_etcd():
            return "leader" if is_leader else "follower"
        return self.nodes[node % len(self.nodes)] + ", oracle" * is_leader


LAYOUTS = {
    **{str(count): Layout(f"Caucus, {count} nodes", ["all roles"] * count) for count in (3, 6, 12)},
    CONTROL: Layout("control, 4 clusters of 3", ["all roles"] * 3, copies=4),
    "dedicated": Layout("Caucus, 12 data + 3 placement", ["placement"] * 3 + ["data"] * 12),
    "routers": Layout("Caucus, 6 router + 6 shard + 3 placement", ["placement"] * 3 + ["shard"] * 6 + ["router"] * 6),
    **{f"etcd-{count}": Layout(f"etcd, {count} members", [MEMBER] * count) for count in (3, 5)},
}


class Series(NamedTuple):
    """The turns that differ only in their layout and their round."""

    method: str
    workload: str
    client: str

    def title(self) -> str:
        return f"{self.workload}, {CLIENTS[self.client]}"


@dataclasses.dataclass
class Turn:
    """One period of load on one layout."""

    layout: str
    series: Series
    operations_per_s: float
    errors: int
    # The cores that each node used.
    cores: list[float]
    # The indexes of the oracles' nodes, or of etcd's leader, after the turn.
    leaders: list[int]
    oracle_requests_per_s: float
    # The cores that all other layouts used during the turn.
    idle_cores: float
    # Each component's fraction of the CPU time, in a profiled turn.
    shares: dict[str, float] = dataclasses.field(default_factory=dict)

    def capacity(self) -> float:
        """Operations per CPU second of the busiest node, or per second under quotas."""
        return self.operations_per_s / (1 if self.series.method == "quota" else self.busiest_cores())

    def busiest_cores(self) -> float:
        """The mean over the independent clusters, because the kernel favors some of them, which then complete more requests."""
        size = len(LAYOUTS[self.layout].nodes)
        return statistics.mean(max(self.cores[first:first + size]) for first in range(0, len(self.cores), size))

    def cpu_us(self) -> float:
        return 1e6 * sum(self.cores) / self.operations_per_s

    def busiest(self) -> str:
        node = self.cores.index(max(self.cores))
        return LAYOUTS[self.layout].role(node, node in self.leaders)


@dataclasses.dataclass
class Results:
    """The conditions of a run, and its turns in chronological order."""

    run: dict[str, Any]
    turns: list[Turn]
    profiled: list[Turn]

    def save(self, file: pathlib.Path) -> None:
        file.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n", "utf-8")

    def rounds(self, layout: str, series: Series) -> list[Turn]:
        return [turn for turn in self.turns if (turn.layout, turn.series) == (layout, series)]

    def layouts(self) -> list[str]:
        return list(dict.fromkeys(turn.layout for turn in self.turns))

    def series(self) -> list[Series]:
        return list(dict.fromkeys(turn.series for turn in self.turns))

    def capacity(self, layout: str, series: Series) -> float | None:
        turns = self.rounds(layout, series)
        return statistics.median(turn.capacity() for turn in turns) if turns else None

    def ratio(self, layout: str, series: Series, baseline: str = SMALL) -> float | None:
        """The ratio is computed per round, so that drift in the machine's speed cancels out."""
        pairs = zip(self.rounds(layout, series), self.rounds(baseline, series), strict=False)
        ratios = [turn.capacity() / other.capacity() for turn, other in pairs]
        return statistics.median(ratios) if ratios else None

    def growth(self, series: Series) -> float | None:
        """The growth from 3 to 12 nodes, on a scale on which the control grows exactly with its number of clusters."""
        ratio = self.ratio(LARGE, series, CONTROL)
        return ratio and ratio * LAYOUTS[CONTROL].copies


def read(file: pathlib.Path) -> Results:
    try:
        saved = json.loads(file.read_text("utf-8"))
        turns, profiled = ([Turn(**turn | {"series": Series(*turn["series"])}) for turn in saved[part]]
                           for part in ("turns", "profiled"))
        return Results(saved["run"], turns, profiled)
    except (KeyError, TypeError, ValueError) as error:
        raise Failed(f"{file} is not a report of this benchmark: {error!r}") from error
