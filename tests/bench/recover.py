#!/usr/bin/env python3
"""Measures `caucus recover`: fills three nodes, kills them, recovers from one, restores the backup and compares all values.

The exit code is 0 if the restored cluster has every value and the recovery stayed within its memory bound, and 1 otherwise.
"""

import argparse
import base64
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from typing import Any

sys.dont_write_bytecode = True

import programs  # noqa: E402 - dont_write_bytecode must be set first
from cluster import Cluster  # noqa: E402 - dont_write_bytecode must be set first
from systems import Failed  # noqa: E402 - dont_write_bytecode must be set first
from targets import MEBIBYTE  # noqa: E402 - dont_write_bytecode must be set first

PREFIX = "/recover/"
DIRECTORIES = 100
RSS_MIB_MAX = 512
SURVIVOR = 3


def value(number: int, size: int) -> str:
    """Returns text that LZ4 cannot compress."""
    return base64.b64encode(random.Random(number).randbytes(size)).decode()[:size]


def client(cluster: Cluster, *arguments: str) -> list[str]:
    endpoints = ",".join(f"http://{endpoint}" for endpoint in cluster.endpoints)
    return [str(cluster.binary), *arguments, "--timeout", "60", "--endpoints", endpoints]


def fill(cluster: Cluster, count: int, size: int) -> None:
    with subprocess.Popen(client(cluster, "kv", "import", "-"), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL,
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
    with subprocess.Popen(client(cluster, "kv", "export", "--prefix", PREFIX), stdout=subprocess.PIPE) as exporter:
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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("caucus", type=pathlib.Path, help="the binary")
    parser.add_argument("--values", type=int, default=150_000, help="the number of values")
    parser.add_argument("--value-bytes", type=int, default=10_000, help="the size of a value")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench",
                        help="a directory on a disk with free space for six copies of the values")
    options = parser.parse_args()
    options.caucus = options.caucus.resolve()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        options.data_dir.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="recover-", dir=options.data_dir.resolve()) as directory:
            return int(measure(options, pathlib.Path(directory)) > RSS_MIB_MAX * MEBIBYTE)
    except (Failed, OSError) as error:
        print(f"recover: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
