"""The load that the parts share, and the form of their results."""

import contextlib
import dataclasses
import subprocess

from bench import load
from lib.pyharness.cluster import Cluster

GROUPS = 6
KEYS = 20_000
# The only directory of `caucus bench put --directories 1`.
DIRECTORY = "/bench/0/"
WRITES_PER_S = 1000
PRELOAD_TIMEOUT_S = 600


@dataclasses.dataclass
class Finding:
    """A row of the result. A figure without a bound is informational."""

    name: str
    measured: str
    bound: str = ""
    holds: bool = True

    def row(self) -> list[str]:
        return [self.name, self.measured, self.bound, "" if self.holds else "MISSED"]


def bench(cluster: Cluster, *arguments: object) -> contextlib.AbstractContextManager[subprocess.Popen[str]]:
    return load.started(cluster.binary, cluster.endpoints, *arguments)


def puts(rate: int, seconds: int) -> list[object]:
    """The arguments of `caucus bench` that write the keys of the directory evenly."""
    return ["put", "--keys", KEYS, "--directories", 1, "--clients", 64, "--warmup", 0, "--rate", rate, "--duration", seconds]
