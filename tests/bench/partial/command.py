"""Measures the outages that partial failures cause, in Caucus and in etcd.

Five nodes of each system run in network namespaces. Clients put, get, write to all groups in one transaction, renew leases
and watch through every node. Each fault lasts 14 s, and strikes the oracle's node, another leader and a follower in turn;
in etcd it strikes the leader and a follower. An outage is the longest time without a success through a node that the fault
does not touch. The run needs `ip`, `unshare`, `nsenter` and `strace`, and takes about 22 minutes.
"""

import argparse
import asyncio
import concurrent.futures
import pathlib
from collections.abc import Callable

from bench import binaries, publish
from bench.partial import trials
from bench.partial.faults import FAULTS, HANG_S, KINDS
from bench.partial.network import enter_own_namespace
from bench.partial.systems import IsolatedCaucus, IsolatedEtcd, IsolatedSystem
from bench.partial.trials import Trial
from lib.pyharness import cli, machine, report
from lib.pyharness.programs import need

PARTS = (*FAULTS, "all-disks", "saturation")
STATUS_BOUND_S = RESUME_BOUND_S = 10
# The trials of one system, by fault.
Trials = dict[str, list[Trial]]


def strike_all(system: IsolatedSystem, names: list[str]) -> Trials:
    results: Trials = {name: [] for name in names}
    with system:
        for name, role in ((name, role) for name in names for role in system.ROLES):
            trial = asyncio.run(trials.strike(system, FAULTS[name], role))
            results[name].append(trial)
            outages = ", ".join(f"{kind} {trial.outages_s[kind]:.1f}" for kind in KINDS)
            figures = f"{outages}, status {trial.status_s:.1f} s; {trial.lost_leases} leases lost"
            machine.note(f"{system.name}, {name}, {role}: {figures}")
    return results


def stall(system: IsolatedSystem, seconds: int) -> float:
    with system:
        return asyncio.run(trials.stall_all_disks(system, seconds))


def row(title: str, caucus: list[Trial], etcd: list[Trial]) -> list[str]:
    """Each cell is the worst result of the roles."""
    def both(figure: Callable[[Trial], float], digits: int = 1) -> str:
        return " / ".join(f"{max(map(figure, system)):.{digits}f}" for system in (caucus, etcd))

    outages = [both(lambda trial: trial.outages_s[kind]) for kind in KINDS]  # noqa: B023 - called immediately
    status_s = max(trial.status_s for trial in caucus)
    status = f"{status_s:.1f}" if status_s <= trials.FAULT_S else f"over {trials.FAULT_S}"
    return [title, *outages, both(lambda trial: trial.lost_leases, 0), status]


def misses(name: str, results: list[Trial]) -> list[str]:
    found = []
    for role, trial in zip(IsolatedCaucus.ROLES, results, strict=True):
        figures = [(kind, trial.outages_s[kind], bound) for kind, bound in FAULTS[name].bounds_s.items()]
        figures += [("status", trial.status_s, STATUS_BOUND_S), ("lost leases", trial.lost_leases, 0)]
        found += [f"{name}, {role}, {what}: {figure:.1f} exceeds {bound}" for what, figure, bound in figures if figure > bound]
    return found


def measure(options: argparse.Namespace, directory: pathlib.Path, etcd: pathlib.Path) -> tuple[list[Trials], list[float]]:
    """Returns the trials and the times after the stall, for Caucus and for etcd. All clusters run at the same time."""
    def pair(number: int) -> list[IsolatedSystem]:
        return [IsolatedCaucus("caucus", directory, options.caucus, number), IsolatedEtcd("etcd", directory, etcd, number + 1)]

    names = [name for name in options.parts if name in FAULTS]
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        struck = [pool.submit(strike_all, system, names) for system in pair(1) if names]
        stalled = [pool.submit(stall, system, options.seconds) for system in pair(3) if "all-disks" in options.parts]
        return [done.result() for done in struck], [done.result() for done in stalled]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--parts", PARTS)
    parser.add_argument("--seconds", type=cli.positive, default=600, help="the duration of all-disks and of saturation [600]")
    parser.add_argument("--write", action="store_true", help="update docs/reference/benchmarks.md")


def run(options: argparse.Namespace) -> int:
    if options.seconds >= HANG_S:
        raise cli.UsageError(f"--seconds must be below {HANG_S}")
    if options.write and not set(PARTS[:-1]) <= set(options.parts):
        raise cli.UsageError("--write needs all faults")
    for program in ("ip", "unshare", "nsenter", "strace"):
        need(program, "required to inject the faults")
    build = publish.build(options.caucus)
    if options.write:
        publish.require_same_build(build)
    etcd = binaries.etcd()
    enter_own_namespace()
    with cli.scratch(options) as directory:
        hardware = machine.hardware(directory, {}) | {"build": build}
        struck, resumed_s = measure(options, directory, etcd)
        stepped_aside = trials.saturate(options, directory) if "saturation" in options.parts else None
    names = [name for name in options.parts if name in FAULTS]
    lines = [["fault", *KINDS, "leases lost", "status"]]
    lines += [row(FAULTS[name].title, *(it[name] for it in struck)) for name in names]
    missed = [miss for name in names for miss in misses(name, struck[0][name])]
    if names:
        print(report.plain(lines))
    stall_text = ""
    if resumed_s:
        caucus, other = (f"{it:.1f} s" if it <= trials.RESUME_TIMEOUT_S else "over a minute" for it in resumed_s)
        stall_text = f"After all disks had stalled for {options.seconds} s, writes resumed after {caucus} (etcd: {other})."
        print(stall_text)
        missed += ["all-disks: writes resumed too late"] * (resumed_s[0] > RESUME_BOUND_S)
    if stepped_aside is not None:
        print(f"Leaders that stepped aside during {options.seconds} s of saturation: {stepped_aside}")
        missed += ["saturation: a leader stepped aside"] * (stepped_aside > 0)
    print(*(f"missed: {miss}" for miss in missed), sep="\n")
    if options.write:
        publish.write(hardware, "partial", report.markdown(lines), stall_text)
    return int(bool(missed))
