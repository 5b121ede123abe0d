"""Runs the load generator, `caucus bench`, and returns its JSON report."""

import contextlib
import json
import pathlib
import subprocess
from collections.abc import Iterator, Sequence

from lib.pyharness.machine import Measurement
from lib.pyharness.system import Failed, die_with_parent


@contextlib.contextmanager
def started(binary: pathlib.Path, endpoints: Sequence[str], *arguments: object) -> Iterator[subprocess.Popen[str]]:
    """Runs a load during a block."""
    command = [str(binary), "bench", *map(str, arguments), "--endpoints", ",".join(endpoints), "--output", "json"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                          preexec_fn=die_with_parent) as process:  # noqa: PLW1509 - the function takes no lock
        try:
            yield process
        finally:
            process.kill()


def result(process: subprocess.Popen[str], timeout_s: float, check: bool = True) -> Measurement:
    """Waits for the report of a load. With `check`, its exit code must also be 0."""
    output, errors = process.communicate(timeout=timeout_s)
    if not output or (check and process.returncode):
        assert isinstance(process.args, list)
        raise Failed(f"`{' '.join(process.args)}` exited with {process.returncode}: {errors.strip()[-500:]}")
    measured: Measurement = json.loads(output)
    return measured


def run(binary: pathlib.Path, endpoints: Sequence[str], *arguments: object, timeout_s: float,
        check: bool = True) -> Measurement:
    with started(binary, endpoints, *arguments) as process:
        return result(process, timeout_s, check)


def require_running(process: subprocess.Popen[str]) -> None:
    if process.poll() is not None:
        raise Failed(f"the load ended early with {process.returncode}: {process.communicate()[1].strip()[-500:]}")
