"""A case: one scenario, with one client and one fault."""

import argparse
import asyncio
import contextlib
import dataclasses
import itertools
import json
import time
from collections.abc import Awaitable, Callable
from typing import Any

from suites.conformance.cluster import QUORUM_LOSS_S, Outage
from suites.conformance.programs import ClientError, Program
from suites.conformance.programs.command import CommandProgram
from suites.conformance.programs.python import AsyncioProgram, BlockingProgram
from suites.conformance.programs.rust import RustProgram
from suites.conformance.proxy import SILENCE, Point, Proxy
from suites.conformance.rival import Rival

CLIENTS: dict[str, type[Program]] = {
    "rust": RustProgram, "blocking": BlockingProgram, "asyncio": AsyncioProgram, "cli": CommandProgram}
# The limit of each wait for an event that must happen.
LIMIT_S = 60
CASE_LIMIT_S = 300
# The time after which a client leaves a silent stream.
STREAM_SILENCE_S = 45
# The name of a case is also a valid lease ID.
NAMES = (f"{number:x}" for number in itertools.count(0x1c00_0000_0000_0000))


@dataclasses.dataclass(frozen=True)
class Scenario:
    """A scenario runs with each client that has all of its operations."""

    name: str
    operations: tuple[str, ...]
    run: Callable[[Case], Awaitable[None]]
    # The faults that apply, if not all do.
    faults: tuple[str, ...] | None = None
    # A pattern for the routes that receive faults, if another scenario covers the others.
    routes: str = ""
    # A compaction affects all keys, so such a scenario runs after the others.
    compacts: bool = False
    # The number of endpoints that the program knows, if not all.
    endpoints: int | None = None
    # The clients that make the scenario's promise.
    clients: tuple[str, ...] = tuple(CLIENTS)

    def supports(self, client: str) -> bool:
        return client in self.clients and all(operation in CLIENTS[client].OPERATIONS for operation in self.operations)

    def is_sent_once(self, client: str) -> bool:
        return any(operation in CLIENTS[client].SENT_ONCE for operation in self.operations)


class Case:
    program: Program

    def __init__(self, options: argparse.Namespace, nodes: list[str], scenario: Scenario, client: str, fault: str,
                 target: Point | None = None) -> None:
        self.options, self.scenario, self.client, self.fault = options, scenario, client, fault
        self.name = next(NAMES)
        self.rival = Rival(nodes[-1], self.name)
        self.proxy = Proxy(list(nodes), fault, target, self.log)
        self.outage: Outage | None = None
        self.prepared = asyncio.Event()
        self.finished = asyncio.Event()
        self.failure = ""
        self.history: list[tuple[float, str]] = []
        self._called: set[str] = set()

    def __str__(self) -> str:
        return f"{self.scenario.name}, {self.client}, {self.fault}" + (f" at {self.proxy.target}" if self.proxy.target else "")

    @property
    def may_fail(self) -> bool:
        """Whether the program may receive an error. A client that retries must hide each fault that ends within its timeout."""
        is_final = self.fault not in ("none", SILENCE) and self.scenario.is_sent_once(self.client)
        return is_final or self.fault in ("stall-response", *QUORUM_LOSS_S)

    @property
    def missed_fault(self) -> bool:
        return self.proxy.target is not None and self.proxy.target not in self.proxy.points

    def log(self, text: str) -> None:
        self.history.append((time.monotonic(), text))

    def named(self, value: Any) -> Any:
        return json.loads(json.dumps(value).replace("NAME", self.name))

    async def call(self, operation: str, *arguments: Any, **named: Any) -> Any:
        """Calls the program. During the outage of a node, a call that waits for no other client has the failover limit."""
        self._called.add(operation)
        fails_over = self.outage and self.outage.started.is_set() and not self.may_fail
        is_waiting = named.get("wait") or operation.endswith("wait_lost")
        limit = self.options.failover_limit if fails_over and not is_waiting else LIMIT_S + named.get("ttl", 0)
        limit += STREAM_SILENCE_S * (self.fault == SILENCE)
        self.log(f"program: {operation} {arguments} {named}")
        try:
            async with asyncio.timeout(limit):
                result = await self.program.call(operation, *self.named(arguments), **named)
        except TimeoutError:
            raise AssertionError(f"{operation} did not return within {limit} s") from None
        except ClientError as error:
            self.log(f"program: {operation} failed: {error}")
            raise
        self.log(f"program: {operation} returned {result}")
        return result

    async def refusal(self, code: str, call: Awaitable[Any]) -> None:
        """Requires that a call fails with this error code."""
        try:
            result = await call
        except ClientError as error:
            if code not in str(error):
                raise
        else:
            raise AssertionError(f"the call returned {result} instead of the error {code}")

    async def start_outage(self) -> None:
        """Marks the step at which the outage starts, if the case has one."""
        self.prepared.set()
        if self.fault == SILENCE:
            self.proxy.silence()
        if self.outage:
            await self.outage.enter(self.rival)
            self.log(f"cluster: {self.fault}")

    async def settle(self) -> None:
        """Ends the outage, and lets delayed requests arrive."""
        self.prepared.set()
        self.finished.set()
        if self.outage:
            await self.outage.ended.wait()
        await self.proxy.deliver_late_requests()

    async def run(self) -> None:
        try:
            async with contextlib.AsyncExitStack() as stack, asyncio.timeout(CASE_LIMIT_S):
                stack.push_async_callback(self.proxy.close)
                await self.proxy.start()
                endpoints = 1 if self.fault == SILENCE else self.scenario.endpoints
                self.program = CLIENTS[self.client](self.options, self.proxy.urls[:endpoints])
                stack.push_async_callback(self.program.close)
                await self.scenario.run(self)
            assert self.fault != "none" or self._called >= set(self.scenario.operations), "a declared operation was not called"
        except ClientError as error:
            self.failure = "" if self.may_fail else f"the program received an error: {error}"
        except AssertionError as error:
            self.failure = str(error) or repr(error)
        except Exception as error:  # noqa: BLE001 - the other cases continue
            self.failure = repr(error)
        finally:
            self.prepared.set()
            self.finished.set()


def expect(what: str, found: object, expected: object) -> None:
    assert found == expected, f"{what} is {found} instead of {expected}"
