"""Runs `driver` in an interpreter that has the Python client's dependencies."""

import contextlib
import functools
import os
import pathlib
import subprocess
from collections.abc import Iterator, Sequence

from lib.pyharness.programs import ROOT
from lib.pyharness.system import die_with_parent

SOURCE = "router/sdk/python/src"


@functools.cache
def interpreter() -> str:
    command = [str(ROOT / "router/sdk/python/check"), "--python", "-c", "import sys; print(sys.executable)"]
    return subprocess.check_output(command, text=True).strip()


def export(commit: str, directory: pathlib.Path) -> pathlib.Path:
    """Extracts the client of a commit, and returns its import path."""
    archive = subprocess.check_output(["git", "-C", str(ROOT), "archive", commit, SOURCE])
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive, check=True)
    return directory / SOURCE


@contextlib.contextmanager
def started(endpoints: Sequence[str], *arguments: object,
            source: pathlib.Path = ROOT / SOURCE) -> Iterator[subprocess.Popen[str]]:
    """Runs the driver during a block."""
    command = [interpreter(), "-BPu", str(pathlib.Path(__file__).with_name("driver.py")), ",".join(endpoints)]
    with subprocess.Popen([*command, *map(str, arguments)], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
                          env={**os.environ, "PYTHONPATH": str(source)},
                          preexec_fn=die_with_parent) as process:  # noqa: PLW1509 - the function takes no lock
        try:
            yield process
        finally:
            process.kill()
