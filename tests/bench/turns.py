"""Loads systems in alternating turns, and repeats the turns that other work has disturbed."""

import collections
import contextlib
import os
import pathlib
import time
from collections.abc import Callable, Mapping

from lib.pyharness import machine
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import System

DISTURBED_CORES = 0.2
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
PF_KTHREAD = 0x200000
DRAIN_SAMPLE_S = 0.2
DRAIN_LIMIT_S = 5

Turn = Callable[[], Measurement]


def process_ticks() -> tuple[collections.Counter[int], set[int]]:
    """Returns the CPU time of every process, and the IDs of the kernel threads."""
    ticks, kernel = collections.Counter[int](), set()
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            fields = pathlib.Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()
            ticks[pid] = int(fields[11]) + int(fields[12])
            if int(fields[6]) & PF_KTHREAD:
                kernel.add(pid)
    return ticks, kernel


def machine_seconds() -> tuple[float, float]:
    """Returns the CPU time of everything but this process and its exited children, and the steal time."""
    user, nice, system, _, _, irq, softirq, steal = map(int, pathlib.Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + irq + softirq) / TICKS_PER_S - sum(os.times()[:4]), steal / TICKS_PER_S


def observed(system: System, turn: Turn) -> Measurement:
    """Runs a turn, and adds the cores that neither the system nor the load generator used.

    `other_cores` includes the idle systems and the steal time. Unlike the load generator's `others_cpu_s`, it excludes the
    kernel threads, which write the system's own data back.
    """
    (before, _), (busy_before, steal_before), begin = process_ticks(), machine_seconds(), time.monotonic()
    measured = turn()
    (after, kernel), (busy, steal), seconds = process_ticks(), machine_seconds(), time.monotonic() - begin
    used = after - before
    own_s, kernel_s = (sum(used[pid] for pid in pids) / TICKS_PER_S for pids in (system.pids(), kernel))
    others_s, steal_cores = max(0, busy - busy_before - own_s - kernel_s), (steal - steal_before) / seconds
    return measured | {"other_cores": others_s / seconds + steal_cores, "steal_cores": steal_cores,
                       "kernel_cores": kernel_s / seconds}


def drain(system: System) -> None:
    """Keeps a system's flushes, compactions and writeback out of the next system's turn."""
    deadline = time.monotonic() + DRAIN_LIMIT_S
    while time.monotonic() < deadline:
        before = machine.total_cpu_seconds(system)
        time.sleep(DRAIN_SAMPLE_S)
        if machine.total_cpu_seconds(system) - before < machine.IDLE_CORES * DRAIN_SAMPLE_S:
            break
    os.sync()


def disturbance(*turns: Measurement) -> float:
    return float(max(turn.get("other_cores", 0) for turn in turns))


def is_disturbed(*turns: Measurement) -> bool:
    return disturbance(*turns) > DISTURBED_CORES


def is_replaceable(turn: Measurement) -> bool:
    """A repetition must not hide a failure."""
    return is_disturbed(turn) and not (turn.get("error") or turn.get("errors") or turn.get("figures", {}).get("leases_lost"))


def alternate(rows: Mapping[str, Turn], rounds: int, retries: int) -> dict[str, list[Measurement]]:
    """Returns `rounds` turns per row. A row gets up to `retries` more, which replace turns by disturbance, never by speed."""
    kept: dict[str, list[Measurement]] = {label: [] for label in rows}
    for label in list(rows) * rounds:
        kept[label].append(rows[label]())
    for label in list(rows) * retries:
        if worst := max(filter(is_replaceable, kept[label]), key=disturbance, default=None):
            note(f"{label}: repeating a turn in which other work used {disturbance(worst):.2f} cores")
            again = rows[label]()
            if not is_replaceable(again) or disturbance(again) < disturbance(worst):
                kept[label][kept[label].index(worst)] = again
    for label, turns in kept.items():
        if is_disturbed(*turns):
            note(f"{label}: DISTURBED: other work used {disturbance(*turns):.2f} cores")
    return kept
