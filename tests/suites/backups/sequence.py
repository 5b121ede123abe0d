"""The random schedule of one seed. One command runs at a time, while the others are stopped between two steps."""

import argparse
import contextlib
import dataclasses
import pathlib
import signal
import tempfile
import time
import traceback
from collections.abc import Callable
from random import Random

from lib.pyharness.system import Failed
from suites.backups import backups, history, imports, repairs, restores
from suites.backups.command import Command, Operation
from suites.backups.store import SHORT_TTL_S
from suites.backups.verdict import Verdict
from suites.backups.world import APP, World

# The operations and their weights.
OPERATIONS: dict[str, tuple[Callable[[World, Random], Operation], int]] = {
    "backup": (backups.backup, 12),
    "prune": (backups.prune, 4),
    "delete": (backups.delete, 1),
    "verify": (backups.verify, 3),
    "restore": (restores.restore, 8),
    "restore-full": (restores.restore_full, 2),
    "undo": (history.undo, 6),
    "compact": (history.compact, 2),
    "import-etcd": (imports.import_etcd, 1),
    "import-snapshot": (imports.import_snapshot, 1),
    "import-zookeeper": (imports.import_zookeeper, 1),
    "import-file": (imports.import_file, 1),
}
FAULTS = ("paused", "killed", "terminated", "I/O error")
OPERATIONS_PER_SEED = 14
TASKS_MAX = 3
SEED_TIMEOUT_S = 600
JUMPS_S = (5, 90, 3600, 80_000, 30 * 86_400)


@dataclasses.dataclass(eq=False)
class Task:
    """An unfinished operation. It has its own random numbers, so the timing of one task changes few choices of the others."""

    name: str
    operation: Operation
    random: Random
    command: Command | None = None


class Sequence:
    def __init__(self, world: World, names: list[str]) -> None:
        self.world, self.verdict, self.random = world, world.verdict, Random(f"schedule {world.verdict.seed}")
        self.tasks: list[Task] = []
        # Each seed favours some operations, which then overlap more often.
        weights = [OPERATIONS[name][1] * self.random.choice([1, 1, 4]) for name in names]
        self.plan = self.random.choices(names, weights, k=OPERATIONS_PER_SEED)
        self.has_jumps = self.random.random() < 0.6

    def run(self) -> None:
        world = self.world
        self.start("backup", lambda world, random: backups.backup(world, random, random.choice([0, 0, 8])), self.random)
        for index, name in enumerate(self.plan):
            random = Random(f"{self.verdict.seed} {index}")
            self.disturb(random)
            while self.tasks and (len(self.tasks) >= TASKS_MAX or random.random() < 0.65):
                self.revisit(random.choice(self.tasks), random)
            self.start(name, OPERATIONS[name][0], random)
        while self.tasks:
            self.revisit(self.random.choice(self.tasks), self.random)
        # No fault may obstruct later backups.
        world.tick(max(world.clock.periods) - world.clock.now + backups.CLAIM_TIMEOUT_S + 1)
        self.start("backup", lambda world, random: backups.backup(world, random, 0), self.random)
        self.start("restore", restores.restore_all, self.random)
        self.start("repair", repairs.repair, self.random)
        if len({backup.cluster for backup in world.destination.all}) > 1:
            self.verdict.event("shared destination")

    def disturb(self, random: Random) -> None:
        """Lets the clients and the clock act between two operations."""
        world, store = self.world, self.world.main
        if random.random() < 0.7:
            world.write(random, store)
        if random.random() < 0.3:
            world.write(random, world.neighbour, random.choice(world.sources or [APP]))
        if random.random() < 0.1 and store.long_leases:
            lease = random.choice(list(store.long_leases))
            del store.long_leases[lease]
            store.revoked.add(lease)
            store.call("DELETE", f"/v1/leases/{lease}")
            self.verdict.event("revocation", lease)
        if random.random() < 0.1:
            name = world.name("hold")
            store.holds[name] = store.call("PUT", f"/v1/holds/{name}", {"ttl": 86_400})["held_revision"]
            self.verdict.event("hold", store.holds[name])
        if self.has_jumps and random.random() < (0.5 if world.clock_error_s else 0.15):
            world.jump(-world.clock_error_s or random.choice(JUMPS_S) * random.choice([1, 1, -1]))
        else:
            world.tick(random.choice([1, 2, 7, 7, backups.CLAIM_TIMEOUT_S + 1]))

    def start(self, name: str, operation: Callable[[World, Random], Operation], random: Random) -> None:
        task = Task(name, operation(self.world, Random(random.random())), Random(random.random()))
        if self.tasks:
            self.verdict.event("overlap")
        for other in self.tasks:
            if other.command:
                other.command.overlaps.add(name)
        self.tasks.append(task)
        self.advance(task)

    def revisit(self, task: Task, random: Random) -> None:
        if self.world.targets:
            self.world.write_to_targets(random)
        if self.world.targets and self.world.has_short_leases and random.random() < 0.2:
            self.verdict.event("pause beyond a TTL")
            time.sleep(1.5 * SHORT_TTL_S)
        self.advance(task)

    def advance(self, task: Task) -> None:
        """Runs an operation until it pauses, yields or ends."""
        while True:
            if not task.command:
                try:
                    task.command = next(task.operation)
                except StopIteration:
                    self.tasks.remove(task)
                if not task.command:
                    return
                self.launch(task, task.command)
            command = task.command
            self.step(command, task.random)
            if command.code is None:
                command.faults.add("paused")
                if task.name == "backup" and len(self.tasks) < TASKS_MAX and task.random.random() < 0.3:
                    self.verdict.event("takeover")
                    self.world.tick(backups.CLAIM_TIMEOUT_S + 1)
                    self.start("backup", backups.backup, task.random)
                return
            self.verdict.trace.append(f"{command.files.name} exited with {command.code}: {command.errors}")
            outcomes = ["runs", *command.faults, *["succeeded"] * (command.code == 0)]
            self.verdict.commands.update((command.operation, outcome) for outcome in outcomes)
            task.command = None

    def launch(self, task: Task, command: Command) -> None:
        world = self.world
        command.overlaps.update(other.name for other in self.tasks if other is not task)
        command.start(world.binary, world.directory / world.name("command"), world.environment)
        world.stack.callback(command.kill)
        self.verdict.trace.append(f"{command.files.name} is {command}")

    def step(self, command: Command, random: Random) -> None:
        """Applies a fault to a stopped command or lets it continue, and then checks all changes."""
        world, fault = self.world, None
        command.seconds.append(world.clock.now)
        steps = random.randint(1, command.steps) if command.steps and random.random() < 0.75 else 0
        if "paused" in command.faults or command.steps == 1:
            fault = random.choices([None, *FAULTS[1:]], [14, 3, 1, 2])[0]
        self.verdict.trace.append(f"{command.files.name}: {fault or 'continues'}, {steps or 'all'} steps")
        command.faults.update([fault] if fault else [])
        if fault == "killed":
            command.kill()
        else:
            if fault == "terminated":
                command.process.terminate()
            command.resume(0 if fault else steps, counts_reads=random.random() < 0.4, fails=fault == "I/O error")
            if command.steps and random.random() < 0.15:
                self.verdict.event("concurrent writes")
                for _ in range(3):
                    world.write(random, world.main)
            command.wait()
        world.running = command
        # A source is read before its target.
        for store in (world.neighbour, world.main, *world.stores[2:]):
            store.observe()
            if command.code is not None:
                store.check_history()
        world.running = None
        world.destination.observe()
        if command.operation == "backup":
            world.saved_leases.update(world.main.leases().items())


def run_seed(options: argparse.Namespace, seed: int) -> Verdict:
    def time_out(*_: object) -> None:
        raise Failed(f"the seed has not ended within {SEED_TIMEOUT_S} s")

    verdict = Verdict(seed)
    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(SEED_TIMEOUT_S)
    try:
        with tempfile.TemporaryDirectory(dir=options.library.parent) as directory, contextlib.ExitStack() as stack:
            Sequence(World(options, pathlib.Path(directory), stack, verdict), options.operations).run()
    except Exception:  # noqa: BLE001 - the report needs the seed and its trace
        verdict.require(False, "aborted", traceback.format_exc(-4))
    signal.alarm(0)
    return verdict
