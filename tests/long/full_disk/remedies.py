"""An operator who does what the status advises, and nothing else."""

import time

from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import Failed
from long.full_disk.advice import AddSpace, Delete, Problem, Rebuild, Run, Start, space_before_start, steps
from long.full_disk.ledger import Block
from long.full_disk.world import World

# The status can ask for space during an election, or while a node reclaims its own, so that advice has to last.
PATIENCE_S = 10


class Operator:
    def __init__(self, world: World) -> None:
        self.world = world
        # The data that the operator can do without. Every eighth block of live data remains, for the final check.
        live = [block for block in world.ledger.blocks.values() if "/live" in block.prefix]
        self.expendable = [block for number, block in enumerate(live) if number % 8 and block.acknowledged is not None]
        self.deletion: Delete | None = None
        # The deletions so far towards the total that precedes a rebuild.
        self.deleted_bytes = 0
        self.commands: set[tuple[str, ...]] = set()
        # The nodes for which the status has promised that Caucus can free the space itself.
        self.reclaiming: set[int] = set()
        self.advised_at: dict[tuple[type, int], float] = {}
        self.remedies: list[str] = []
        # The time of the first remedy, or of the last deletion.
        self.remedied_at: float | None = None

    def applied(self, remedy: str, detail: str) -> None:
        self.world.event(f"{remedy}: {detail}")
        if remedy not in self.remedies:
            self.remedies.append(remedy)
        if self.remedied_at is None or remedy == "deletion":
            self.remedied_at = time.monotonic()

    def run(self, arguments: tuple[str, ...], remedy: str) -> None:
        done = self.world.run(*arguments)
        detail = f"`caucus {' '.join(arguments)}` exited with {done.returncode} {done.stderr.strip()}"
        if done.returncode not in (0, 1):
            raise Failed(f"the advised command is invalid: {detail}")
        if done.returncode:
            self.commands.discard(arguments)
            self.world.event(detail)
        else:
            self.commands.add(arguments)
            self.applied(remedy, detail)

    def delete(self, step: Delete) -> int:
        """Returns the deleted bytes. A refused deletion is repeated after the next poll."""
        deleted: list[Block] = []
        while self.expendable and sum(map(Block.size_bytes, [*deleted, self.expendable[-1]])) <= step.bytes_max:
            if not self.world.write(self.expendable[-1], None).is_ok():
                break
            deleted.append(self.expendable.pop())
        if deleted:
            self.applied("deletion", f"{sum(map(Block.size_bytes, deleted))} bytes")
        if deleted or step.arguments not in self.commands:
            self.run(step.arguments, "deletion")
        return sum(map(Block.size_bytes, deleted))

    def rebuild(self, step: Rebuild) -> None:
        """Takes the next step. The rebuilds follow the compaction, and the deletion of the advised or all expendable data."""
        if isinstance(step.first, Delete) and self.expendable and self.deleted_bytes < step.deleted_bytes:
            self.deleted_bytes += self.delete(step.first)
        elif step.first.arguments not in self.commands:
            self.run(step.first.arguments, "compaction")
        else:
            for command in step.commands:
                if command not in self.commands:
                    self.run(command, "rebuild")

    def add_space(self, node: int, added_bytes: int) -> None:
        self.world.exit_messages.pop(node, None)
        self.world.volumes[node].add(added_bytes)
        self.applied("added space", f"{added_bytes // MEBIBYTE} MiB on node {node}")

    def start(self, node: int) -> None:
        """The node's own error counts only if the status has not led to more space since the exit."""
        if added_bytes := space_before_start(self.world.exit_messages.pop(node, "")):
            self.add_space(node, added_bytes)
        self.world.launch(node)
        self.applied("start", f"node {node}")

    def has_lasted(self, step: AddSpace | Start, now: float) -> bool:
        """Returns True once per period in which the advice is constant."""
        if now < self.advised_at.setdefault((type(step), step.node), now) + PATIENCE_S:
            return False
        del self.advised_at[type(step), step.node]
        return True

    def follow(self, problems: list[Problem]) -> None:
        advised = [step for problem in problems for step in steps(problem)]
        # Without a running node, the only advice is in the nodes' errors.
        if not self.world.nodes:
            advised += [Start(node) for node in self.world.volumes]
        current = {(type(step), step.node) for step in advised}
        self.advised_at = {subject: since for subject, since in self.advised_at.items() if subject in current}
        # Steps that were advised together become due together, in their advised order.
        now = time.monotonic()
        for step in advised:
            match step:
                case Run():
                    self.reclaiming.add(step.node)
                    if step.arguments not in self.commands:
                        self.run(step.arguments, "compaction")
                case Delete():
                    self.reclaiming.add(step.node)
                    self.deletion = step
                case Rebuild():
                    self.reclaiming.add(step.node)
                    self.deletion = None
                    self.rebuild(step)
                case AddSpace() if (step.is_only_remedy or step.node not in self.reclaiming) and self.has_lasted(step, now):
                    self.add_space(step.node, step.added_bytes)
                case Start() if step.node not in self.world.nodes and self.has_lasted(step, now):
                    self.start(step.node)
        # The advice is to delete until the problem ends, whatever the status estimates meanwhile.
        if not any(problem.kind == "disk_full" and problem.node() in self.reclaiming for problem in problems):
            self.deletion = None
        elif self.deletion:
            self.delete(self.deletion)
