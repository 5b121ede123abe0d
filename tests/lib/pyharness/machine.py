"""Describes the machine and measures the resource usage of processes."""

import collections
import contextlib
import ctypes
import datetime
import os
import pathlib
import subprocess
import sys
import time
from typing import Any

from lib.pyharness.system import NODES, Failed, System

# A system is idle when it has used less CPU than this in each sample of a period.
IDLE_CORES = 0.15
IDLE_SAMPLE_S = 0.5
IDLE_PERIOD_S = 2
LIBC = ctypes.CDLL(None)
MEBIBYTE = 1 << 20
MEMORY_BYTES = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")

# Figures by name, such as the JSON report of `caucus bench`.
Measurement = dict[str, Any]


def note(text: str) -> None:
    """Prints a progress message."""
    print(f"[{time.strftime('%H:%M:%S')}] {text}", file=sys.stderr, flush=True)


def cores() -> int:
    """Returns the number of cores available to this process."""
    return len(os.sched_getaffinity(0))


def hardware(directory: pathlib.Path, versions: dict[str, str]) -> dict[str, Any]:
    """The date, the versions, the machine, and the disk of `directory`."""
    query = ["stat", "-f", "-c", "%T", str(directory)]
    kind = subprocess.run(query, capture_output=True, text=True, check=False).stdout.strip()
    if kind in ("tmpfs", "ramfs"):
        raise Failed(f"{directory} is in memory: choose a disk with --data-dir")
    syncs = sync_times_ms(directory / "sync")
    return {
        "date": datetime.date.today().isoformat(), "versions": versions,
        "cores": cores(), "memory_gib": round(MEMORY_BYTES / (1 << 30)),
        "sync_ms_p50": syncs[len(syncs) // 2], "sync_ms_p99": syncs[len(syncs) * 99 // 100]}


def sync_times_ms(path: pathlib.Path, count: int = 200) -> list[float]:
    """Returns the sorted latencies of small synced writes, the main limit on write throughput."""
    times = []
    with open(path, "wb", buffering=0) as file:
        for _ in range(count):
            file.write(os.urandom(4096))
            start = time.perf_counter()
            os.fdatasync(file.fileno())
            times.append(1000 * (time.perf_counter() - start))
    return sorted(times)


def idle(system: System, seconds: float) -> dict[str, Any]:
    """Measures the CPU usage of all processes over a period, and the memory per node."""
    before, start = total_cpu_seconds(system), time.monotonic()
    time.sleep(seconds)
    used, elapsed = total_cpu_seconds(system) - before, time.monotonic() - start
    memory = resident(system)
    note(f"{system.name}/idle: {100 * used / elapsed:.1f} % of a core, {memory >> 20} MiB per node")
    return {"cpu_percent": 100 * used / elapsed, "rss_bytes_a_node": memory, "seconds": seconds}


def settle(system: System, limit_s: float = 30) -> float:
    """Waits at most `limit_s` for background work to end. Returns the monotonic time at which the system was last busy."""
    begin = busy = time.monotonic()
    used = total_cpu_seconds(system)
    while time.monotonic() < busy + IDLE_PERIOD_S:
        if time.monotonic() > begin + limit_s:
            note(f"  {system.name} is still busy after {limit_s:.0f} s")
            break
        time.sleep(IDLE_SAMPLE_S)
        before, used = used, total_cpu_seconds(system)
        if used - before > IDLE_CORES * IDLE_SAMPLE_S:
            busy = time.monotonic()
    return busy


def total_cpu_seconds(system: System) -> float:
    return sum(map(cpu_seconds, system.pids()))


def thread_switches(system: System) -> collections.Counter[str]:
    """The context switches of each live thread, voluntary or not."""
    switches = collections.Counter[str]()
    for pid in system.pids():
        for status in pathlib.Path(f"/proc/{pid}/task").glob("*/status"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                lines = status.read_text().splitlines()
                switches[status.parent.name] = sum(int(line.split()[1]) for line in lines if "ctxt_switches:" in line)
    return switches


def written_bytes(system: System) -> int:
    """Bytes that all processes have sent to the disk."""
    return sum(process_figure(pid, "io", "write_bytes") for pid in system.pids())


def peak_rss_bytes(pid: int) -> int:
    return 1024 * process_figure(pid, "status", "VmHWM")


def process_figure(pid: int, file: str, name: str) -> int:
    for line in pathlib.Path(f"/proc/{pid}/{file}").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1])
    raise Failed(f"process {pid} has exited")


def disk_bytes(system: System) -> int:
    """Returns the average allocated disk space per node."""
    return directory_bytes(system.directory) // NODES


def directory_bytes(directory: pathlib.Path) -> int:
    total = 0
    for folder, _, files in os.walk(directory):
        for file in files:
            with contextlib.suppress(FileNotFoundError):
                total += 512 * os.stat(os.path.join(folder, file)).st_blocks
    return total


def cpu_seconds(pid: int) -> float:
    """Reads the CPU clock of a process, which has nanosecond resolution and includes threads that have exited."""
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise Failed(f"process {pid} has exited")
    return time.clock_gettime(clock.value)


def resident(system: System) -> int:
    """Returns the average RSS per node."""
    return sum(map(rss_bytes, system.pids())) // NODES


def rss_bytes(pid: int) -> int:
    return int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
