"""Parses the status's advice into steps.

An advice lists its remedies in order of preference, separated by semicolons. Only the first one counts here: the run fails
before the two minutes after which the advice names the next one.
"""

import dataclasses
import re
import shlex

from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import Failed

COMMAND = r"run `caucus ([^`]+)`"


@dataclasses.dataclass(frozen=True)
class Problem:
    kind: str
    problem: str
    advice: str

    def __str__(self) -> str:
        return f"{self.kind}: {self.problem} → {self.advice}"

    def node(self) -> int:
        """Returns the subject of a problem of one node."""
        return int(re.findall(r"\bnode (\d+)", self.problem)[0])


@dataclasses.dataclass(frozen=True)
class Run:
    """The node's disk needs a command."""

    node: int
    arguments: tuple[str, ...]


@dataclasses.dataclass(frozen=True)
class Delete:
    """The node's disk needs deletions of a limited size, each followed by a command."""

    node: int
    bytes_max: int
    arguments: tuple[str, ...]


@dataclasses.dataclass(frozen=True)
class AddSpace:
    node: int
    added_bytes: int
    # Whether the advice states that a compaction cannot reach the node.
    is_only_remedy: bool = False


@dataclasses.dataclass(frozen=True)
class Start:
    node: int


Step = Run | Delete | AddSpace | Start


def steps(problem: Problem) -> list[Step]:
    """Returns no step for a problem that only needs time, or that follows from another one."""
    first = problem.advice.partition(";")[0]
    space: list[Step] = [AddSpace(int(node), int(mib) * MEBIBYTE, "because" in first or problem.kind == "node_silent")
                         for mib, node in re.findall(r"at least (\d+) MiB of disk space on node (\d+)", first)]
    if problem.kind == "disk_full":
        if found := re.match(COMMAND, first):
            return [Run(problem.node(), tuple(shlex.split(found[1])))]
        if found := re.match(rf"delete keys, at most (\d+) MiB at a time, and {COMMAND}", first):
            return [Delete(problem.node(), int(found[1]) * MEBIBYTE, tuple(shlex.split(found[2])))]
        if not space:
            raise Failed(f"the advice names neither a command nor an amount of space: {problem}")
    elif problem.kind == "node_silent" and re.search(r"\bstart it\b", problem.advice):
        return [*space, Start(problem.node())]
    elif problem.kind == "no_quorum" and (found := re.match(r"start (?:all|a majority) of nodes ([\d, ]+)", first)):
        return [Start(int(node)) for node in re.findall(r"\d+", found[1])]
    return space
