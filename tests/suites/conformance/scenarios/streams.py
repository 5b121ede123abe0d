"""Streams: each item arrives once and in order, or the program receives a report of the gap."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from suites.conformance.case import LIMIT_S, Case, Scenario, expect
from suites.conformance.programs import GAP, ClientError
from suites.conformance.proxy import ITEM_FAULTS, REQUEST_FAULTS
from suites.conformance.scenarios.calls import CONSUMER, KEY, Call, call

PUT = f"PUT {KEY} VALUE"
PUBLISH = 'POST /topics/NAME/messages {"messages": [{"value": VALUE}]}'
CREATE_CONSUMER = f'PUT {CONSUMER} {{"from": "first"}}'
TRIM = 'PUT /topics/NAME {"retention": {"messages_max": 1}}'
SUBSCRIBE = call("topics.subscribe", "NAME")
CONSUME = call("topics.consume", "NAME", "c")


async def produce(case: Case, request: str, *values: int) -> None:
    await case.rival.send_all(*(request.replace("VALUE", str(value)) for value in values))


async def open_stream(case: Case, made: Call) -> None:
    """Returns when the client has received the head of the response. Every later item belongs to the stream."""
    await case.call(made[0], *made[1], **made[2])
    try:
        await asyncio.wait_for(case.proxy.streaming.wait(), LIMIT_S / 2)
    except TimeoutError:
        # The command line and the Rust SDK report a failed start with the first item.
        await case.call("stream.next")


async def read_through(case: Case, last: int) -> list[Any]:
    """An open stream must outlast every fault."""
    found: list[Any] = []
    try:
        while last not in found:
            found += await case.call("stream.next")
    except ClientError as error:
        raise AssertionError(f"the stream ended: {error}") from None
    return found


def changes(name: str, made: Call, request: str, setup: Sequence[str] = (), has_state: bool = False) -> Scenario:
    """With `has_state`, the first value precedes the stream."""

    async def run(case: Case) -> None:
        await case.rival.send_all(*setup)
        await produce(case, request, *[1][:has_state])
        await open_stream(case, made)
        await produce(case, request, *[1][has_state:])
        found = await read_through(case, 1)
        await case.start_outage()
        await produce(case, request, 2, 3)
        expect("the stream", found + await read_through(case, 3), [1, 2, 3])

    return Scenario(name, (made[0], "stream.next"), run)


async def follow_states(case: Case, operation: str, request: str) -> None:
    """A stream of states may repeat a state, but never returns to an earlier one."""
    await produce(case, request, 1)
    await open_stream(case, call(operation, "NAME"))
    found = await read_through(case, 1)
    await case.start_outage()
    for value in (2, 3):
        await produce(case, request, value)
        found += await read_through(case, value)
    assert set(found) == {1, 2, 3} and found == sorted(found), f"the states are {found}"


async def observe(case: Case) -> None:
    held = await case.rival.send('POST /elections/NAME/campaign {"ttl": 600}')
    body = f'{{"key": {json.dumps(held["key"])}, "token": {held["token"]}, "value": VALUE}}'
    await follow_states(case, "observe", f"POST /elections/NAME/proclaim {body}")


async def watch_service(case: Case) -> None:
    await follow_states(case, "services.watch", 'PUT /services/NAME/one {"address": "127.0.0.1", "port": VALUE, "ttl": 600}')


async def trim(case: Case, *values: int) -> None:
    await produce(case, PUBLISH, *values)
    await case.rival.send(TRIM)
    while (topic := await case.rival.send("GET /topics/NAME"))["next"] - topic["first"] > 1:
        await asyncio.sleep(0.2)


async def expect_gap(case: Case, values: list[int]) -> None:
    found = await read_through(case, values[-1])
    assert GAP in found, f"the stream delivered {found} of {values}, and reported no gap"
    expect("the stream after the gap", [value for value in found if value != GAP], values[-1:])


async def overtaken_consumer(case: Case) -> None:
    await case.rival.send(CREATE_CONSUMER)
    await trim(case, 1, 2, 3)
    await open_stream(case, CONSUME)
    await expect_gap(case, [1, 2, 3])


async def disconnect_subscriber(case: Case) -> None:
    await produce(case, PUBLISH, 1)
    await open_stream(case, call("topics.subscribe", "NAME", start="first"))
    await read_through(case, 1)
    case.proxy.disconnect()


async def overtaken_subscriber(case: Case) -> None:
    await disconnect_subscriber(case)
    await trim(case, 2, 3)
    case.proxy.is_connected = True
    await expect_gap(case, [2, 3])


async def recreated_topic(case: Case) -> None:
    await disconnect_subscriber(case)
    await case.rival.send("DELETE /topics/NAME")
    await produce(case, PUBLISH, 2, 3)
    case.proxy.is_connected = True
    found = await read_through(case, 3)
    assert GAP in found, f"the stream delivered {found} of the new topic's [2, 3], and reported no gap"
    expect("the stream of the new topic", [value for value in found if value != GAP], [2, 3])


async def compacted_watch(case: Case) -> None:
    async def first_item() -> Any:
        await case.call("watch", "/NAME/", from_revision=revisions[0])
        found: list[Any] = []
        while not found:
            found = await case.call("stream.next")
        return found

    revisions = [(await case.rival.send(f"PUT {KEY} {value}"))["revision"] for value in (1, 2, 3)]
    await case.rival.send(f'POST /compact {{"revision": {revisions[-1]}}}', 410)
    try:
        # A node that still has the history may deliver it.
        expect("the first item", await first_item(), [1])
    except ClientError as error:
        if "compacted" not in str(error):
            raise


def gap(name: str, operation: str, run: Callable[[Case], Awaitable[None]]) -> Scenario:
    return Scenario(name, (operation, "stream.next"), run, REQUEST_FAULTS + ITEM_FAULTS)


SCENARIOS = [
    changes("watch", call("watch", "/NAME/"), PUT),
    changes("watch-history", call("watch", "/NAME/", from_revision=1), PUT, has_state=True),
    changes("watch-initial", call("watch_initial", "/NAME/"), PUT, has_state=True),
    changes("config.watch", call("config.watch", "NAME/"), "PUT /config/NAME/a VALUE", has_state=True),
    changes("topics.subscribe", SUBSCRIBE, PUBLISH),
    changes("topics.consume", CONSUME, PUBLISH, [CREATE_CONSUMER]),
    Scenario("observe", ("observe", "stream.next"), observe),
    Scenario("services.watch", ("services.watch", "stream.next"), watch_service),
    gap("overtaken-consumer", "topics.consume", overtaken_consumer),
    gap("overtaken-subscriber", "topics.subscribe", overtaken_subscriber),
    gap("recreated-topic", "topics.subscribe", recreated_topic),
    Scenario("compacted-watch", ("watch",), compacted_watch, compacts=True),
]
