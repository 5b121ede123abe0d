"""Controls a process of clients, whose source is in `tests/bench/etcd/fleet`."""

import contextlib
import json
import os
import pathlib
import select
import subprocess
from collections.abc import Iterator
from typing import Any

from bench import binaries
from lib.pyharness import machine
from lib.pyharness.system import Failed, die_with_parent

MARGIN_S = 180
TTL_S = 10
PREFERRED_NICE = -10


class Fleet:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def run(self, name: str, **arguments: Any) -> Any:
        """Runs a command, and returns its result."""
        assert self.process.stdout
        print(json.dumps({"name": name, **arguments}), file=self.process.stdin, flush=True)
        timeout_s = MARGIN_S + sum(part.get("seconds", 0) for part in (arguments, *arguments.get("phases", ())))
        if not select.select([self.process.stdout], [], [], timeout_s)[0]:
            raise Failed(f"the clients have not finished `{name}` within {timeout_s} s")
        if not (line := self.process.stdout.readline()):
            raise Failed(f"the clients exited with {self.process.wait()} during `{name}`")
        return json.loads(line)

    def cpu_seconds(self) -> float:
        return machine.cpu_seconds(self.process.pid)

    def prefer(self) -> None:
        """Lets the clients run before the servers, as on a machine of their own. This requires root."""
        for thread in os.listdir(f"/proc/{self.process.pid}/task"):
            os.setpriority(os.PRIO_PROCESS, int(thread), PREFERRED_NICE)
        # A kernel with autogroups first divides the CPU between sessions.
        if (group := pathlib.Path(f"/proc/{self.process.pid}/autogroup")).exists():
            group.write_text(str(PREFERRED_NICE))


@contextlib.contextmanager
def started() -> Iterator[Fleet]:
    """The clients get one thread, because Go's idle threads spin. Their own session gives them a server's share of the CPU."""
    with subprocess.Popen([binaries.fleet()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env={"GOMAXPROCS": "1"},
                          start_new_session=True,
                          preexec_fn=die_with_parent) as process:  # noqa: PLW1509 - the function takes no lock
        try:
            yield Fleet(process)
        finally:
            process.kill()
