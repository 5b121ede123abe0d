"""Blocking calls: a waiter leaves a silent connection, keeps its position, and never repeats a request without a reason."""

import asyncio
import functools
from collections.abc import Awaitable, Callable

from suites.conformance.case import LIMIT_S, Case, Scenario, expect
from suites.conformance.scenarios.calls import CONSUMER
from suites.conformance.scenarios.holders import ELECTION, HOLDING, LOCK, WAIT_S, Recipe, semaphore

# This time exceeds the clients' limit of 5 s for silence, and the probe that may follow it.
IDLE_S = 8
Step = Callable[[Case, Recipe], Awaitable[None]]


async def heartbeat(case: Case) -> None:
    await asyncio.wait_for(case.proxy.heartbeat.wait(), LIMIT_S)
    case.proxy.heartbeat.clear()


async def silent_wait(case: Case, recipe: Recipe) -> None:
    """The node stays alive, and removes the queue entry if the client closes the silent connection before it retries."""
    await heartbeat(case)
    case.proxy.silence()
    await repetition(case, recipe)


async def silent_start(case: Case, recipe: Recipe) -> None:
    """The connection is silent before its first heartbeat, unless the machine is slow."""
    case.proxy.silence()
    await repetition(case, recipe)


async def silent_grant(case: Case, _: Recipe) -> None:
    await heartbeat(case)
    case.proxy.silence()


async def repetition(case: Case, recipe: Recipe) -> None:
    """Returns when the client has repeated its request, and has had the time to close the earlier connection."""
    async with asyncio.timeout(LIMIT_S):
        while case.proxy.count(recipe.enter) < 2:
            await asyncio.sleep(0.1)
    await asyncio.sleep(4)


async def frozen_node(case: Case, _: Recipe) -> None:
    """The first address leads to another node once its own is frozen, as a virtual address does."""
    await heartbeat(case)
    await case.start_outage()
    case.proxy.nodes[0] = case.proxy.nodes[1]


async def idle(case: Case, recipe: Recipe) -> None:
    await asyncio.sleep(IDLE_S)
    expect("the number of requests of an idle waiter", case.proxy.count(recipe.enter), 1)


async def keeps_position(recipe: Recipe, step: Step, silent_routes: str | None, case: Case) -> None:
    """The long TTL separates the rule from the speed of the machine."""
    case.proxy.silent_routes = silent_routes
    async with recipe.behind_rival(case, WAIT_S) as waiter:
        token = max(entry["token"] for entry in await recipe.entries(case))
        await step(case, recipe)
    expect("the waiter's token", waiter.result(), token)
    await recipe.check_and_release(case, token, wait=2)


def scenarios(name: str, recipe: Recipe) -> list[Scenario]:
    def scenario(suffix: str, step: Step, fault: str = "none", endpoints: int | None = 1,
                 silent_routes: str | None = None) -> Scenario:
        run = functools.partial(keeps_position, recipe, step, silent_routes)
        return Scenario(f"{name}-{suffix}", (recipe.operation, *HOLDING[1:]), run, (fault,), endpoints=endpoints)

    return [
        scenario("silent-wait", silent_wait),
        scenario("silent-start", silent_start),
        scenario("silent-grant", silent_grant),
        scenario("silent-endpoint", silent_wait, endpoints=None),
        scenario("frozen-address", frozen_node, "freeze-node"),
        scenario("frozen-endpoint", frozen_node, "freeze-node", endpoints=None),
        scenario("idle", idle),
        scenario("idle-without-heartbeats", idle, silent_routes=""),
        scenario("heartbeats-only-in-probes", repetition, silent_routes=recipe.enter),
    ]


async def silent_fetch(case: Case) -> None:
    await case.rival.send(f'PUT {CONSUMER} {{"from": "first", "shared": true}}')
    fetching = asyncio.create_task(case.call("topics.fetch", "NAME", "c", "program", visible=1, wait=WAIT_S))
    try:
        await heartbeat(case)
        case.proxy.silence()
        await case.rival.send('POST /topics/NAME/messages {"messages": [{"value": 1}]}')
        # The client divides its wait into requests of 30 s, whose end must not be what it notices.
        expect("the result", await asyncio.wait_for(fetching, 25), [1])
    finally:
        fetching.cancel()


SCENARIOS = [
    *scenarios("lock", LOCK),
    *scenarios("campaign", ELECTION),
    *scenarios("semaphore", semaphore(1)),
    Scenario("topics.fetch-silent", ("topics.fetch",), silent_fetch, ("none",), endpoints=1, clients=("blocking", "asyncio")),
]
