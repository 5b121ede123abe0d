"""Derives the cases, runs them concurrently, and reports the failures."""

import argparse
import asyncio
import collections
import concurrent.futures
import math
import random
import re
import time
from collections.abc import Iterable

from suites.conformance.case import Case, Scenario
from suites.conformance.cluster import OUTAGES, QUORUM_LOSS_S, Outage, RelayedCluster, await_service, pace
from suites.conformance.proxy import ITEM_FAULTS, PROBE, REQUEST_FAULTS, SILENCE, Point
from suites.conformance.scenarios import SCENARIOS

FAULTS = ("none", *REQUEST_FAULTS, *ITEM_FAULTS, SILENCE, *OUTAGES)
THREADS_MAX = 500
# The probes and keepalives of all open cases pass through one event loop, whose lag counts against the failover limit.
FAILOVER_CASES_MAX = 70
# Probes do not depend on the operation, so only these scenarios apply faults to them.
PROBED = ("put", "lock")


def receives_faults(scenario: Scenario, point: Point) -> bool:
    return scenario.name in PROBED if point.route == PROBE else bool(re.search(scenario.routes, point.route))


def batches(kind: str, pairs: list[tuple[Scenario, str]]) -> list[list[tuple[Scenario, str]]]:
    """Returns the cases that share each outage of a kind. A quorum loss has no failover limit, so it needs only one batch."""
    if kind in QUORUM_LOSS_S:
        return [pairs] if pairs else []
    # The shuffle spreads the holders and the streams, which cause most of the load.
    shuffled = random.Random(0).sample(pairs, len(pairs))
    count = math.ceil(len(pairs) / FAILOVER_CASES_MAX)
    return [shuffled[first::count] for first in range(count)]


class Suite:
    def __init__(self, options: argparse.Namespace, cluster: RelayedCluster) -> None:
        self.options = options
        self.cluster = cluster
        self.counts = collections.Counter[str]()
        self.failures: dict[tuple[str, str], list[Case]] = collections.defaultdict(list)

    async def run(self) -> None:
        asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(THREADS_MAX))
        await await_service(self.cluster.endpoints)
        pairs = [(SCENARIOS[name], client) for name in self.options.scenarios for client in self.options.clients
                 if SCENARIOS[name].supports(client)]
        ordinary = [pair for pair in pairs if not pair[0].compacts]
        began = time.monotonic()
        await self.run_message_faults(ordinary)
        for kind in OUTAGES:
            for batch in batches(kind, [pair for pair in ordinary if self.applies(*pair, kind)]):
                print(f"{self.counts.total()} cases in {time.monotonic() - began:.0f} s; next: {kind}", flush=True)
                await self.run_outage(kind, [self.case(*pair, kind) for pair in batch])
        await self.run_message_faults([pair for pair in pairs if pair[0].compacts])

    def applies(self, scenario: Scenario, client: str, fault: str) -> bool:
        if fault.startswith("repeat") and scenario.is_sent_once(client):
            return False
        return fault in self.options.faults and fault in (scenario.faults or FAULTS)

    def case(self, scenario: Scenario, client: str, fault: str, target: Point | None = None) -> Case:
        return Case(self.options, self.cluster.endpoints, scenario, client, fault, target)

    async def run_message_faults(self, pairs: list[tuple[Scenario, str]]) -> None:
        """A run without a fault records the messages. Each further case applies one fault to one of them."""
        if set(self.options.faults) <= set(OUTAGES):
            return
        await self.run_cases(recordings := [self.case(*pair, "none") for pair in pairs])
        plans: list[tuple[Scenario, str, str, Point | None]] = [
            (case.scenario, case.client, fault, point) for case in recordings if not case.failure
            for point in case.proxy.points if receives_faults(case.scenario, point)
            for fault in (ITEM_FAULTS if point.is_item else REQUEST_FAULTS)
            if self.applies(case.scenario, case.client, fault)]
        plans += [(*pair, SILENCE, None) for pair in pairs if self.applies(*pair, SILENCE) and not pair[0].compacts]
        # The long cases spread over the run, so few are open at a time.
        random.Random(0).shuffle(plans)
        await self.run_cases(self.case(*plan) for plan in plans)

    async def run_outage(self, kind: str, cases: list[Case]) -> None:
        began = time.monotonic()

        def log(text: str) -> None:
            print(f"  after {time.monotonic() - began:.0f} s: {text}", flush=True)
            for case in cases:
                case.log(text)

        outage = Outage(kind, log)
        for case in cases:
            case.outage = outage
        await asyncio.gather(outage.run(self.cluster, [case.prepared for case in cases], [case.finished for case in cases]),
                             self.run_cases(cases))

    async def run_cases(self, cases: Iterable[Case]) -> None:
        async with asyncio.TaskGroup() as group:
            for case in cases:
                await pace(case.rival)
                group.create_task(self.run_case(case))

    async def run_case(self, case: Case) -> None:
        await case.run()
        self.counts["failed" if case.failure else "missed" if case.missed_fault else "passed"] += 1
        if case.failure:
            self.failures[case.scenario.name, case.client].append(case)
        elif case.missed_fault and self.options.verbose:
            print(f"MISSED {case}")

    def report(self) -> None:
        for (scenario, client), cases in sorted(self.failures.items()):
            for case in cases if self.options.verbose else cases[:1]:
                print(f"FAILED {case}: {case.failure}")
                for at, text in case.history[-40:]:
                    print(f"    {at - case.history[0][0]:6.2f} {text}")
            faults = ",".join(sorted({case.fault for case in cases}))
            print(f"  {len(cases)} failed: --scenarios {scenario} --clients {client} --faults {faults}")
        print(f"{self.counts['passed']} cases passed, and {self.counts['failed']} failed. "
              f"{self.counts['missed']} more passed without sending the message of their fault.")
