"""Measures `caucus recover`: fills three nodes, kills them, recovers from one, restores the backup and compares all values.

The data directory needs free space for six copies of the values. The exit code is 1 if the recovery exceeds its memory bound.
A missing or wrong value is an error.
"""

import argparse
import base64
import json
import os
import pathlib
import random
import shutil
import subprocess
import time
from typing import Any

from lib.pyharness import cli
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import Failed

PREFIX = "/recover/"
DIRECTORIES = 100
RSS_MIB_MAX = 512
SURVIVOR = 3


def value(number: int, size: int) -> str:
    """Returns text that LZ4 cannot compress."""
    return base64.b64encode(random.Random(number).randbytes(size)).decode()[:size]


def fill(cluster: Cluster, count: int, size: int) -> None:
    with subprocess.Popen(cluster.command_line("kv", "import", "-"), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL,
                          text=True) as importer:
        assert importer.stdin
        for number in range(count):
            line = {"key": f"{PREFIX}{number % DIRECTORIES}/{number}", "value": value(number, size)}
            importer.stdin.write(json.dumps(line) + "\n")
    if importer.returncode:
        raise Failed(f"the import exited with {importer.returncode}")


def destroy(cluster: Cluster) -> None:
    """Kills all nodes, and keeps one data directory. The survivor first becomes part of every quorum, so it has all values."""
    cluster.kill(1)
    for directory in range(DIRECTORIES):
        cluster.command("kv", "put", f"/last/{directory}/key", "written")
    for node in list(cluster.nodes):
        cluster.kill(node)
    for node in range(1, SURVIVOR):
        shutil.rmtree(cluster.directory / f"n{node}")


def recover(binary: pathlib.Path, data: pathlib.Path, backup: pathlib.Path) -> tuple[dict[str, Any], int]:
    """Returns the report and the peak RSS in bytes."""
    command = [binary, "recover", "--data-dir", data, "--to", backup, "--scratch-dir", backup.parent, "--yes", "-o", "json"]
    with subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        assert process.stdout
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise Failed(f"the recovery exited with {os.waitstatus_to_exitcode(status)}")
    return json.loads(output), usage.ru_maxrss * 1024


def verify(cluster: Cluster, count: int, size: int) -> None:
    missing = set(range(count))
    with subprocess.Popen(cluster.command_line("kv", "export", "--prefix", PREFIX), stdout=subprocess.PIPE) as exporter:
        assert exporter.stdout
        for line in exporter.stdout:
            item = json.loads(line)
            number = int(item["key"].rsplit("/", 1)[1])
            if item["value"] == value(number, size):
                missing.discard(number)
    if exporter.returncode or missing:
        raise Failed(f"{len(missing):,} values are missing or wrong; the export exited with {exporter.returncode}")


def measure(options: argparse.Namespace, directory: pathlib.Path) -> int:
    """Prints the duration of each phase, and returns the peak RSS of the recovery in bytes."""
    begin = time.monotonic()

    def finished(phase: str, detail: str = "") -> None:
        nonlocal begin
        print(f"{phase:8} {time.monotonic() - begin:7.1f} s  {detail}".rstrip(), flush=True)
        begin = time.monotonic()

    lost, backup = Cluster("lost", directory, options.caucus), directory / "backup"
    with lost:
        fill(lost, options.values, options.value_bytes)
        destroy(lost)
    finished("fill", f"{options.values:,} values of {options.value_bytes:,} bytes")
    report, rss_bytes = recover(options.caucus, lost.directory / f"n{SURVIVOR}", backup)
    finished("recover", f"{report['keys']:,} keys, peak RSS {rss_bytes / MEBIBYTE:.0f} MiB (at most {RSS_MIB_MAX})")
    shutil.rmtree(lost.directory)
    restored = Cluster("restored", directory, options.caucus)
    with restored:
        restored.command("restore", backup)
        finished("restore")
        verify(restored, options.values, options.value_bytes)
        finished("verify", "all values match")
    return rss_bytes


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--values", type=cli.positive, default=150_000, help="the number of values [150000]")
    parser.add_argument("--value-bytes", type=cli.positive, default=10_000, help="the size of a value [10000]")


def run(options: argparse.Namespace) -> int:
    with cli.scratch(options) as directory:
        return int(measure(options, directory) > RSS_MIB_MAX * MEBIBYTE)
