#!/usr/bin/env python3
"""Shows whether the memory of a node grows with its request count when its metrics are never scraped.

    tests/bench/unscraped CAUCUS [SECONDS]

CAUCUS is the binary. One node serves reads for SECONDS, in several intervals, and its RSS is printed after each. `/metrics` is
scraped once, at the very end. The first interval warms the caches and can be ignored.
"""

import argparse
import json
import pathlib
import re
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True

import systems  # noqa: E402 - dont_write_bytecode must be set first

PARTS = 6


def resident_mib(pid: int) -> float:
    """Returns the RSS of a process."""
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(r"^VmRSS:\s+(\d+) kB", status, re.MULTILINE)[0]) / 1024


def load(binary: pathlib.Path, endpoint: str, seconds: int, preload: bool) -> int:
    """Runs a read load, and returns the number of completed requests."""
    command = [str(binary), "bench", "get", "--endpoints", endpoint, "--clients", "64", "--keys", "100",
               "--warmup", "0s", "--duration", f"{seconds}s", "-o", "json"]
    report = subprocess.run(command + ([] if preload else ["--skip-preload"]), check=True, stdout=subprocess.PIPE)
    rate: float = json.loads(report.stdout)["operations_per_s"]
    return round(rate * seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path)
    parser.add_argument("seconds", type=int, nargs="?", default=300)
    args = parser.parse_args()
    binary = args.caucus.resolve()
    with tempfile.TemporaryDirectory() as directory:
        system = systems.System("unscraped", pathlib.Path(directory))
        port = systems.free_port_row(2)
        system.endpoints = [f"{systems.HOST}:{port}"]
        try:
            log = system.spawn("dev", [str(binary), "dev", "--nodes", "1", "--port", str(port), "--data-dir",
                                       str(system.directory / "nodes")])
            system.wait_until(lambda: re.search(r"^ready ", log.read_text("utf-8", "replace"), re.MULTILINE), log)
            pid = int(re.findall(r"^node 1 pid (\d+) ", log.read_text(), re.MULTILINE)[0])
            print(f"{0:>12,} requests  {resident_mib(pid):7.1f} MiB", flush=True)
            total = 0
            for part in range(PARTS):
                total += load(binary, f"http://{system.endpoints[0]}", max(args.seconds // PARTS, 1), part == 0)
                print(f"{total:>12,} requests  {resident_mib(pid):7.1f} MiB", flush=True)
            systems.fetch(f"http://{system.endpoints[0]}/metrics")
            print(f"after a scrape         {resident_mib(pid):7.1f} MiB")
        finally:
            system.stop()


if __name__ == "__main__":
    main()
