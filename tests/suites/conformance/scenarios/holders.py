"""Locks, leaderships and leases: the program never reports a hold that another client has."""

import asyncio
import contextlib
import dataclasses
import json
import urllib.parse
from collections.abc import AsyncIterator
from typing import Any

from suites.conformance.case import LIMIT_S, Case, Scenario, expect
from suites.conformance.programs import ClientError

WAIT_S = 600
HOLDING = ("lock", "lock.is_held", "lock.close")


@dataclasses.dataclass(frozen=True)
class Recipe:
    operation: str
    path: str
    enter: str
    leave: str
    # The kind of lock that the program requests, and a kind that conflicts with it.
    kind: dict[str, Any] = dataclasses.field(default_factory=dict)
    rival_kind: dict[str, Any] = dataclasses.field(default_factory=dict)

    async def acquire(self, case: Case, ttl: int = 0) -> int:
        """A waiter must outlast every fault."""
        try:
            return int(await case.call(self.operation, "NAME", ttl=ttl or case.options.ttl, wait=WAIT_S, **self.kind))
        except ClientError as error:
            # The short request that precedes the wait has the ordinary timeout.
            assert self.enter not in case.proxy.last_requests, f"the waiter gave up: {error}"
            raise

    async def compete(self, case: Case, wait: float = 0) -> Any:
        body = json.dumps({"ttl": 600, "wait": wait} | self.rival_kind)
        return await case.rival.send(f"POST {self.path}/{self.enter} {body}", 409)

    async def entries(self, case: Case) -> list[Any]:
        queue = await case.rival.send(f"GET {self.path}")
        return [entry for part in ("holders", "waiters", "candidates") for entry in queue.get(part, ())]

    async def check_and_release(self, case: Case, token: int, wait: float = 0) -> None:
        """The rival keeps what it acquires, so a later report of the program proves an overlap without any clock."""
        await case.settle()
        rival = await self.compete(case, wait)
        if await case.call("lock.is_held"):
            assert not rival, f"two holders overlap: the program with token {token}, and the rival with {rival['token']}"
        else:
            assert case.may_fail, "the program lost its hold"
        await case.call("lock.close")
        assert not rival, "the release of a lost hold succeeded"
        assert token not in [entry["token"] for entry in await self.entries(case)], "the hold outlasted its release"
        rival = await self.compete(case, LIMIT_S)
        assert rival and rival["token"] > token, f"the successor of token {token} is {rival}"
        await case.settle()
        expect("the holder", [entry["token"] for entry in await self.entries(case)][:1], [rival["token"]])

    @contextlib.asynccontextmanager
    async def behind_rival(self, case: Case, ttl: int = 0) -> AsyncIterator[asyncio.Task[int]]:
        """The program waits during the block, and holds after it."""
        rival = await self.compete(case)
        waiter = asyncio.create_task(self.acquire(case, ttl))
        try:
            while not waiter.done() and len(await self.entries(case)) < 2:
                await asyncio.sleep(0.3)
            yield waiter
            assert not waiter.done(), f"two holders overlap: the rival, and the program with token {waiter.result()}"
            await case.rival.send(f"POST {self.path}/{self.leave} {json.dumps(rival)}")
            case.log("rival: released")
            # A stuck waiter with a long TTL must not prolong the outage until all other cases time out.
            await asyncio.wait([waiter], timeout=LIMIT_S + case.options.ttl)
            assert waiter.done(), "the waiter received no grant after the release"
            assert waiter.result() > rival["token"], "the fencing token did not increase"
        finally:
            waiter.cancel()

    async def free(self, case: Case) -> None:
        await case.start_outage()
        await self.check_and_release(case, await self.acquire(case))

    async def waiting(self, case: Case) -> None:
        async with self.behind_rival(case) as waiter:
            await case.start_outage()
        await self.check_and_release(case, waiter.result())

    async def renewed(self, case: Case) -> None:
        token = await self.acquire(case)
        await case.start_outage()
        await asyncio.sleep(case.options.ttl * 1.1)
        await self.check_and_release(case, token)

    async def cancelled_copy(self, case: Case) -> None:
        """A copy of the request waits at the node that fails, and is cancelled after the original has been granted.

        The program has one endpoint. After a failover it would enter again, behind the entry that the copy keeps.
        """
        case.proxy.nodes = [case.proxy.nodes[1], case.proxy.nodes[0]]
        async with self.behind_rival(case, WAIT_S) as waiter:
            copy = case.proxy.spawn(case.proxy.send_copy(1, case.proxy.last_requests[self.enter]))
            await asyncio.sleep(1)
            await case.start_outage()
        copy.cancel()
        await self.check_and_release(case, waiter.result(), wait=2)

    async def disconnected(self, case: Case) -> None:
        await self.acquire(case)
        if self.kind.get("floods"):
            # The holder writes to standard error only if the disconnection interrupts its watch.
            await asyncio.wait_for(case.proxy.streaming.wait(), LIMIT_S)
        case.proxy.disconnect()
        assert await self.compete(case, LIMIT_S), "the hold of a disconnected program did not expire"
        assert not await case.call("lock.is_held"), "two holders overlap: the disconnected program and the rival"
        case.proxy.is_connected = True
        await case.refusal("", case.call("lock.close"))

    async def unreleased(self, case: Case) -> None:
        """A command that ends within its lease keeps its exit code, even if the release fails."""
        await self.acquire(case, WAIT_S)
        case.proxy.disconnect()
        await case.call("lock.close")

    async def forced(self, case: Case) -> None:
        """The lease survives, as it does after a forced release by a user who may not revoke it."""
        await self.acquire(case)
        await case.start_outage()
        for entry in await self.entries(case):
            await case.rival.send(f"DELETE /kv/{urllib.parse.quote(entry['key'], safe='')}", 404)
        await case.call("lock.wait_lost")
        assert not await case.call("lock.is_held"), "the program reports a hold after its loss"
        await case.refusal("", case.call("lock.close"))

    async def refused(self, case: Case) -> None:
        await self.compete(case)
        await case.start_outage()
        await case.refusal("not_acquired", case.call("lock", "NAME", ttl=case.options.ttl, wait=0, **self.kind))

    async def shared(self, case: Case) -> None:
        """The program holds beside a peer, excludes a third client, and releases only its own hold."""
        peer = await dataclasses.replace(self, rival_kind=self.kind).compete(case)
        await case.start_outage()
        token = await self.acquire(case)
        await case.settle()
        third = await self.compete(case)
        holders = [entry["token"] for entry in (await case.rival.send(f"GET {self.path}"))["holders"]]
        if await case.call("lock.is_held"):
            assert not third and {peer["token"], token} <= set(holders), f"the token is {token}, and {holders} hold"
        else:
            assert case.may_fail, "the program lost its hold"
        await case.call("lock.close")
        await case.settle()
        tokens = [entry["token"] for entry in await self.entries(case)]
        assert peer["token"] in tokens and token not in tokens, f"the release of {token} has left {tokens}"

    def queue_scenarios(self, name: str) -> list[Scenario]:
        """Renewals do not depend on the kind of a lock, so the other kinds omit them."""
        return [
            Scenario(f"{name}-cancelled-copy", HOLDING, self.cancelled_copy, ("freeze-node",), endpoints=1),
            Scenario(f"{name}-waiting", HOLDING, self.waiting, routes=self.enter),
            Scenario(f"{name}-refused", ("lock",), self.refused, routes=self.enter),
            Scenario(name, HOLDING, self.free, routes="POST /v1/locks"),
        ]

    def scenarios(self) -> list[Scenario]:
        name, operations = self.operation, (self.operation, *HOLDING[1:])
        flooding = dataclasses.replace(self, kind={"floods": True})
        return [
            Scenario(f"{name}-blocked-stderr", operations, flooding.disconnected, ("none",), clients=("cli",)),
            Scenario(f"{name}-unreleased", (name, "lock.close"), self.unreleased, ("none",), clients=("cli",)),
            Scenario(f"{name}-renewed", operations, self.renewed, routes="keepalive|GET"),
            Scenario(f"{name}-disconnected", operations, self.disconnected, ("delay-response", "lose-response"), "POST"),
            Scenario(f"{name}-forced", (*operations, "lock.wait_lost"), self.forced, routes="GET"),
            Scenario(f"{name}-cancelled-copy", operations, self.cancelled_copy, ("freeze-node",), endpoints=1),
            Scenario(f"{name}-waiting", operations, self.waiting, routes=self.enter),
            Scenario(name, operations, self.free),
        ]


LOCK = Recipe("lock", "/locks/NAME", "acquire", "release")
ELECTION = Recipe("campaign", "/elections/NAME", "campaign", "resign")
READ_LOCK = dataclasses.replace(LOCK, kind={"kind": "read"}, rival_kind={"kind": "write"})
WRITE_LOCK = dataclasses.replace(LOCK, kind={"kind": "write"}, rival_kind={"kind": "read"})


def semaphore(permits: int) -> Recipe:
    kind = {"kind": "semaphore", "permits": permits}
    return dataclasses.replace(LOCK, kind=kind, rival_kind=kind)


async def renewed_lease(case: Case) -> None:
    show = f"GET /leases/{await case.call('lease', ttl=case.options.ttl)}"
    await case.start_outage()
    await asyncio.sleep(case.options.ttl * 1.1)
    exists = await case.rival.send(show, 404)
    if await case.call("lease.is_alive"):
        assert exists, "the program trusts an expired lease"
    else:
        assert case.may_fail, "the program lost its lease"
    await case.call("lease.close")
    await case.settle()
    expect("the revoked lease", await case.rival.send(show, 404), None)


async def revoked_lease(case: Case) -> None:
    await case.start_outage()
    await case.rival.send(f"DELETE /leases/{await case.call('lease', ttl=case.options.ttl)}", 404)
    await case.call("lease.wait_lost")
    assert not await case.call("lease.is_alive"), "the program trusts a revoked lease"


SCENARIOS = [
    Scenario("lease-renewed", ("lease", "lease.is_alive", "lease.close"), renewed_lease),
    Scenario("lease-revoked", ("lease", "lease.is_alive", "lease.wait_lost"), revoked_lease, routes="keepalive"),
    *LOCK.scenarios(),
    *ELECTION.scenarios(),
    Scenario("lock-refused", ("lock",), LOCK.refused),
    *READ_LOCK.queue_scenarios("read-lock"),
    *WRITE_LOCK.queue_scenarios("write-lock"),
    *semaphore(1).queue_scenarios("semaphore"),
    Scenario("read-lock-shared", HOLDING, READ_LOCK.shared, routes="POST /v1/locks"),
    Scenario("semaphore-shared", HOLDING, semaphore(2).shared, routes="POST /v1/locks"),
]
