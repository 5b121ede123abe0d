"""The test's side of preload.c."""

import ctypes
import itertools
import json
import mmap
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Generator
from typing import Any

START_S = 1_900_000_000
DAY_S = 86_400


def shared(path: pathlib.Path, count: int) -> ctypes.Array[ctypes.c_int64]:
    path.write_bytes(bytes(8 * count))
    with path.open("r+b") as file:
        return (ctypes.c_int64 * count).from_buffer(mmap.mmap(file.fileno(), 0))


def timestamp(second: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second))


class Clock:
    """The wall clock of all processes of a seed. It is frozen between two calls of `set`, which is one *period*."""

    def __init__(self, directory: pathlib.Path, library: pathlib.Path) -> None:
        self.environment = {"LD_PRELOAD": str(library), "PRELOAD_CLOCK": str(directory / "clock")}
        self.memory = shared(directory / "clock", 1)
        self.periods: list[int] = []
        self.set(START_S)

    def set(self, second: int) -> None:
        self.memory[0] = self.now = second
        self.periods.append(second)

    def repeats(self, second: int) -> bool:
        """Whether the clock was set back across a second. A time mark can extend one second beyond the jump."""
        return any(new < old and new <= second <= old + 1 for old, new in itertools.pairwise(self.periods))

    def goes_back_after(self, period: int) -> bool:
        return self.periods[period:] != sorted(self.periods[period:])


class Command:
    """One run of the binary. `steps` is the longest distance between two stops; with 0, the run has no faults."""

    def __init__(self, operation: str, *arguments: object, steps: int) -> None:
        self.operation, self.arguments, self.steps = operation, list(map(str, arguments)), steps
        self.code: int | None = None
        self.output = self.errors = ""
        self.faults: set[str] = set()
        # The operations that were unfinished at any time during this run.
        self.overlaps: set[str] = set()
        self.seconds: list[int] = []

    def __str__(self) -> str:
        return f"`{' '.join(self.arguments)}`"

    def start(self, binary: pathlib.Path, files: pathlib.Path, environment: dict[str, str]) -> None:
        """Runs the command up to its first step."""
        self.files, self.started = files, time.monotonic()
        self.memory = shared(files, 3)
        self.memory[:] = [1, 1, 0]
        with files.with_suffix(".out").open("w") as output, files.with_suffix(".err").open("w") as errors:
            self.process = subprocess.Popen(
                [binary, *self.arguments], stdin=subprocess.DEVNULL, stdout=output, stderr=errors,
                env=environment | {"PRELOAD_STEPS": str(files)})
        self.wait()

    def resume(self, steps: int = 0, counts_reads: bool = True, fails: bool = False) -> None:
        """Continues for a number of steps, or with 0 until the exit. With `fails`, the first step returns an I/O error."""
        self.memory[:] = [steps, counts_reads, fails]
        self.process.send_signal(signal.SIGCONT)

    def wait(self) -> None:
        """Waits for the next stop or the exit."""
        if self.process.returncode is None:
            state = os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
            if state and state.si_code == os.CLD_STOPPED:
                return
        self.code = self.process.wait()
        self.output, self.errors = (self.files.with_suffix(suffix).read_text().strip() for suffix in (".out", ".err"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.wait()

    def json(self) -> Any:
        return json.loads(self.output)


# An operation yields a command and continues after its exit. It yields `None` to let other operations run.
Operation = Generator[Command | None]
