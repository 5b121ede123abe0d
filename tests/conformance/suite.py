"""Derives the cases, runs them concurrently, and reports the failures."""

import argparse
import asyncio
import collections
import concurrent.futures
import time

from conformance.case import Case, Scenario
from conformance.cluster import OUTAGES, Outage, RelayedCluster, await_service
from conformance.proxy import ITEM_FAULTS, PROBE, REQUEST_FAULTS, Point
from conformance.scenarios import SCENARIOS

FAULTS = ("none", *REQUEST_FAULTS, *ITEM_FAULTS, *OUTAGES)
CONCURRENT_CASES_MAX = 400
CASES_PER_SECOND_MAX = 50
# Probes do not depend on the operation, so only these scenarios apply faults to them.
PROBED = ("put", "lock")


class Suite:
    def __init__(self, options: argparse.Namespace, cluster: RelayedCluster) -> None:
        self.options = options
        self.cluster = cluster
        self.counts = collections.Counter[str]()
        self.failures: dict[tuple[str, str], list[Case]] = collections.defaultdict(list)
        self._slots = asyncio.Semaphore(CONCURRENT_CASES_MAX)
        self._starting = asyncio.Lock()

    async def run(self) -> None:
        asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(2 * CONCURRENT_CASES_MAX))
        await await_service(self.cluster.endpoints)
        pairs = [(SCENARIOS[name], client) for name in self.options.scenarios for client in self.options.clients
                 if SCENARIOS[name].supports(client)]
        ordinary = [pair for pair in pairs if not pair[0].compacts]
        began = time.monotonic()
        await asyncio.gather(*(self.run_message_faults(*pair) for pair in ordinary))
        for kind in OUTAGES:
            if cases := [self.case(*pair, kind) for pair in ordinary if self.applies(pair[0], kind)]:
                print(f"{self.counts.total()} cases in {time.monotonic() - began:.0f} s; next: {kind}", flush=True)
                await self.run_outage(Outage(kind), cases)
        await asyncio.gather(*(self.run_message_faults(*pair) for pair in pairs if pair[0].compacts))

    def applies(self, scenario: Scenario, fault: str) -> bool:
        return fault in self.options.faults and fault in (scenario.faults or FAULTS)

    def case(self, scenario: Scenario, client: str, fault: str, target: Point | None = None) -> Case:
        return Case(self.options, self.cluster.endpoints, scenario, client, fault, target)

    async def run_message_faults(self, scenario: Scenario, client: str) -> None:
        """A run without a fault records the messages. Each further case applies one fault to one of them."""
        if set(self.options.faults) <= set(OUTAGES):
            return
        await self.run_case(recording := self.case(scenario, client, "none"))
        if not recording.failure:
            points = [point for point in recording.proxy.points if point.route != PROBE or scenario.name in PROBED]
            await asyncio.gather(*(
                self.run_case(self.case(scenario, client, fault, point)) for point in points
                for fault in (ITEM_FAULTS if point.is_item else REQUEST_FAULTS) if self.applies(scenario, fault)))

    async def run_outage(self, outage: Outage, cases: list[Case]) -> None:
        assert len(cases) <= CONCURRENT_CASES_MAX, "all cases of an outage must run at once"
        for case in cases:
            case.outage = outage
        await asyncio.gather(outage.run(self.cluster, [case.prepared for case in cases], [case.finished for case in cases]),
                             *map(self.run_case, cases))

    async def run_case(self, case: Case) -> None:
        async with self._slots:
            # A write precedes each start, so the cases start more slowly while the machine is busy.
            async with self._starting:
                await asyncio.gather(case.rival.send("PUT /kv/pace 0"), asyncio.sleep(1 / CASES_PER_SECOND_MAX))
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
