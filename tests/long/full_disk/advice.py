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
class Rebuild:
    """Replication to the node is paused, so its replicas need a rebuild after a compaction or the advised deletions."""

    node: int
    first: Run | Delete
    deleted_bytes: int
    commands: tuple[tuple[str, ...], ...]


@dataclasses.dataclass(frozen=True)
class AddSpace:
    node: int
    added_bytes: int
    # Whether the advice states that a compaction cannot reach the node, or that the node needs a snapshot.
    is_only_remedy: bool = False


@dataclasses.dataclass(frozen=True)
class Start:
    node: int


Step = Run | Delete | Rebuild | AddSpace | Start


def space_before_start(exit_message: str) -> int:
    """Returns the bytes that the error of an exited node asks for, or 0."""
    found = re.search(r"at least (\d+) MiB of disk space before the next start", exit_message)
    return int(found[1]) * MEBIBYTE if found else 0


def with_rebuild(step: Run | Delete, deleted_bytes: int, remedy: str) -> Step:
    """Adds the rebuilds that a remedy names after its first step."""
    found = re.search(rf"then {COMMAND}(?: and likewise for groups? ([\d, ]+))?", remedy)
    if not found:
        return step
    command = tuple(shlex.split(found[1]))
    others = [(*command[:2], group, *command[3:]) for group in re.findall(r"\d+", found[2] or "")]
    return Rebuild(step.node, step, deleted_bytes, (command, *others))


def steps(problem: Problem) -> list[Step]:
    """Returns no step for a problem that only needs time, or that follows from another one."""
    first = problem.advice.partition(";")[0]
    space: list[Step] = [AddSpace(int(node), int(mib) * MEBIBYTE, "because" in first or problem.kind == "node_silent")
                         for mib, node in re.findall(r"at least (\d+) MiB of disk space on node (\d+)", first)]
    if problem.kind == "disk_full":
        if found := re.match(COMMAND, first):
            return [with_rebuild(Run(problem.node(), tuple(shlex.split(found[1]))), 0, first)]
        if found := re.match(rf"delete (?:(\d+) MiB of )?keys, at most (\d+) MiB at a time, and {COMMAND}", first):
            deletion = Delete(problem.node(), int(found[2]) * MEBIBYTE, tuple(shlex.split(found[3])))
            return [with_rebuild(deletion, int(found[1] or 0) * MEBIBYTE, first)]
        if not space:
            raise Failed(f"the advice names neither a command nor an amount of space: {problem}")
    elif problem.kind == "node_silent" and re.search(r"\bstart it\b", problem.advice):
        return [*space, Start(problem.node())]
    elif problem.kind == "no_quorum" and (found := re.match(r"start (?:all|a majority) of nodes ([\d, ]+)", first)):
        return [Start(int(node)) for node in re.findall(r"\d+", found[1])]
    return space
