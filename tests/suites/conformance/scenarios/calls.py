"""Single calls: the result is true, and a write happens once."""

import asyncio
import dataclasses
from collections.abc import Callable, Sequence
from typing import Any

from suites.conformance.case import Case, Scenario, expect
from suites.conformance.programs import ClientError

Call = tuple[str, tuple[Any, ...], dict[str, Any]]
# A request of the rival, and the part of its response that is compared. The state of a missing object is `None`.
View = tuple[str, Callable[[Any], Any]]
# As a result, the revision of the written key. As an argument, the revision of the first request of the setup.
REVISION = "REVISION"


def call(operation: str, *arguments: Any, **named: Any) -> Call:
    return operation, arguments, named


def read(made: Call, result: Any, setup: Sequence[str]) -> Scenario:
    async def run(case: Case) -> None:
        await case.rival.send_all(*setup)
        await case.start_outage()
        try:
            expect("the result", await case.call(made[0], *made[1], **made[2]), case.named(result))
        except ClientError as error:
            assert "not_found" not in str(error), f"the error is false: {error}"
            raise

    return Scenario(made[0], (made[0],), run)


def refused(made: Call, code: str, setup: Sequence[str]) -> Scenario:
    async def run(case: Case) -> None:
        await case.rival.send_all(*setup)
        await case.start_outage()
        await case.refusal(code, case.call(made[0], *made[1], **made[2]))
        if case.fault == "none":
            assert all(point.number == 1 for point in case.proxy.points if "/" in point.route), "a permanent error was retried"

    return Scenario(f"{made[0]}-refused", (made[0],), run)


def write(made: Call, result: Any, view: View, applied: Any, setup: Sequence[str] = (), overwrite: Sequence[str] = (),
          opening: Call | None = None) -> Scenario:
    """The rival overwrites the first execution before its response leaves the proxy, which makes a second one visible."""

    async def run(case: Case) -> None:
        seen: dict[str, Any] = {}
        intervention: asyncio.Task[None] | None = None

        async def state() -> Any:
            found = await case.rival.send(view[0], 404)
            return found and view[1](found)

        async def intervene() -> None:
            seen["applied"] = await state()
            seen["result"] = (await case.rival.send(view[0]))["revision"] if result == REVISION else result
            await case.rival.send_all(*overwrite)
            seen["final"] = await state() if overwrite else seen["applied"]

        async def intervene_once() -> None:
            nonlocal intervention
            if intervention or await state() != before:
                intervention = intervention or case.proxy.spawn(intervene())
                await asyncio.shield(intervention)

        responses = [await case.rival.send(request) for request in setup]
        arguments = [responses[0]["revision"] if argument == REVISION else argument for argument in made[1]]
        if opening:
            await case.call(opening[0], *opening[1], **opening[2])
        before = await state()
        await case.start_outage()
        case.proxy.after_write = intervene_once
        try:
            returned = await case.call(made[0], *arguments, **made[2])
        except ClientError as error:
            await case.settle()
            await intervene_once()
            if seen:
                assert error.is_unknown, f"the write was applied, but the error denies it: {error}"
                expect("the state after the error", [seen["applied"], await state()], [applied, seen["final"]])
            raise
        await intervene_once()
        assert seen, "the call succeeded without an effect"
        await case.settle()
        expect("the state after the write", seen["applied"], applied)
        expect("the write happened twice: the state", await state(), seen["final"])
        expect("the result", returned, seen["result"])

    return Scenario(made[0], (made[0], *(opening[:1] if opening else ())), run)


async def compact(case: Case) -> None:
    first, second = [(await case.rival.send(f"PUT {KEY} {value}"))["revision"] for value in (1, 2)]
    try:
        await case.call("compact", second)
    except ClientError as error:
        # A concurrent case may have compacted further.
        if "compacted" not in str(error):
            raise
    while await case.rival.send(f"GET {KEY}?revision={first}", 410):
        await asyncio.sleep(0.5)


async def refused_status(case: Case) -> None:
    """The background heartbeats continue with the previous status."""
    await case.call(REGISTER[0], *REGISTER[1], ttl=case.options.ttl)
    await case.refusal("status", case.call("registration.set_status", "invalid"))
    await asyncio.sleep(case.options.ttl * 1.3)
    expect("the service", INSTANCES[1](await case.rival.send(INSTANCES[0])), [[1, "passing"]])


KEY = "/kv/%2FNAME%2Fa"
KEYS = [f"PUT {KEY} 1", f"PUT {KEY}b 2", f"PUT {KEY}c 3"]
RECORD: View = (f"GET {KEY}", lambda record: [record["value"], record["version"]])
# The keys are in two directories, and so in two groups in about half of the cases.
TXN = {"if": [{"key": "/NAME/a", "is": "=", "version": 0}],
       "then": [{"increment": {"key": "/NAME/a", "by": 1}}, {"increment": {"key": "/NAME-other/a", "by": 2}}]}

GRANT = 'POST /leases {"ttl": 600, "lease": "NAME"}'
LEASE: View = ("GET /leases/NAME", bool)
ACQUIRE = 'POST /locks/NAME/acquire {"lease": "NAME", "owner": "rival"}'
HOLDERS: View = ("GET /locks/NAME", lambda lock: len(lock["holders"]))

VERSIONS = ["PUT /config/NAME/a 1", "PUT /config/NAME/a 2"]
LAYER = ["PUT /config/NAME/layer/a 1", "PUT /config/NAME/layer/b 2"]
ENTRY: View = ("GET /config/NAME/a", lambda entry: [entry["value"], entry["version"]])
SET_SCHEMA = 'PUT /config/NAME/a?schema {"type": "integer"}'
SCHEMA: View = ("GET /config/NAME/a?schema", lambda found: found["schema"])

REGISTER = call("services.register", "NAME", "one", "127.0.0.1", 1, ttl=600)
REGISTER_RIVAL = 'PUT /services/NAME/one {"address": "127.0.0.1", "port": 2, "ttl": 600}'
INSTANCES: View = ("GET /services/NAME", lambda found: [[one["port"], one["status"]] for one in found["instances"]])

PUBLISH = 'POST /topics/NAME/messages {"messages": [{"value": 1}, {"value": 2}, {"value": 3}]}'
MESSAGES: View = ("GET /topics/NAME/messages?from=first", lambda page: [message["value"] for message in page["messages"]])
CONSUMER = "/topics/NAME/consumers/c"
CONSUMING = [PUBLISH, f'PUT {CONSUMER} {{"from": "first"}}']
UNREAD: View = (f"GET {CONSUMER}/messages", MESSAGES[1])
REWIND = f'POST {CONSUMER}/seek {{"offset": 0}}'


async def repeated_fetch(case: Case) -> None:
    """Each attempt can claim a message, which the consumer must redeliver."""
    fetched = await case.call("topics.fetch", "NAME", "c", "program", visible=1)
    assert fetched in ([1], [2], [3]), f"the result is {fetched}"
    await case.settle()
    request = f'POST {CONSUMER}/fetch {{"member": "rival", "visible": 600, "wait": 5}}'
    expect("the redelivered messages", sorted([MESSAGES[1](await case.rival.send(request)) for _ in range(3)]), [[1], [2], [3]])


async def fetch(case: Case) -> None:
    await case.rival.send_all(PUBLISH, f'PUT {CONSUMER} {{"from": "first", "shared": true}}')
    await case.start_outage()
    if case.fault not in ("none", "lose-request", "delay-request", "delay-response"):
        return await repeated_fetch(case)
    expect("the result", await case.call("topics.fetch", "NAME", "c", "program", visible=600), [1])
    await case.settle()
    rest = await case.rival.send(f'POST {CONSUMER}/fetch {{"member": "rival", "count": 3}}')
    expect("the fetch happened twice: the rest", MESSAGES[1](rest), [2, 3])


SCENARIOS = [
    read(call("get", "/NAME/a"), 1, KEYS[:1]),
    read(call("get_bytes", "/NAME/a"), 1, KEYS[:1]),
    read(call("items", "/NAME/", page_size=2), [1, 2, 3], KEYS),
    read(call("export", "/NAME/"), [1, 2, 3], KEYS),
    read(call("history", "/NAME/a"), [2, 1], [KEYS[0], f"PUT {KEY} 2"]),
    write(call("put", "/NAME/a", 5), REVISION, RECORD, [5, 1]),
    write(call("delete", "/NAME/a"), True, RECORD, None, KEYS[:1], KEYS[:1]),
    write(call("delete_prefix", "/NAME/"), 3, RECORD, None, KEYS, KEYS[:1]),
    write(call("increment", "/NAME/a"), 1, RECORD, [1, 1]),
    write(call("append", "/NAME/a", "x"), None, (RECORD[0], lambda record: record["version"]), 1),
    write(call("transact", TXN), [True, 1, 2], RECORD, [1, 1], overwrite=[f"DELETE {KEY}"]),
    write(call("transact_without_key", TXN), [True, 1, 2], RECORD, [1, 1], overwrite=[f"DELETE {KEY}"]),
    write(call("undo", "/NAME/", REVISION), None, RECORD, [1, 3], [KEYS[0], f"PUT {KEY} 2"]),
    # A batch accepts no idempotency key, so a copy that the network repeats or delays writes the key again.
    write(call("import", "/NAME/a", 5), None, (RECORD[0], lambda record: record["value"]), 5),
    Scenario("compact", ("compact",), compact, compacts=True),

    read(call("leases.show", "NAME"), ["/NAME/a"], [GRANT, f"PUT {KEY}?lease=NAME 1"]),
    read(call("leases.list"), 1, [GRANT]),
    read(call("leases.renew", "NAME"), 600, [GRANT]),
    write(call("leases.grant", "NAME", 600), 600, LEASE, True, overwrite=["DELETE /leases/NAME"]),
    write(call("leases.revoke", "NAME"), None, LEASE, None, [GRANT], [GRANT]),
    read(call("locks.show", "NAME"), ["rival"], [GRANT, ACQUIRE]),
    write(call("locks.force", "NAME", "NAME"), None, HOLDERS, 0, [GRANT, ACQUIRE], [ACQUIRE]),
    read(call("leader", "NAME"), 1, ['POST /elections/NAME/campaign {"ttl": 600, "value": 1}']),
    write(call("lock.proclaim", 5), None, ("GET /elections/NAME/leader", lambda leader: leader.get("value")), 5,
          opening=call("campaign", "NAME", ttl=600, wait=600)),

    read(call("config.get", "NAME/a"), 2, VERSIONS),
    read(call("config.items", "NAME/layer", page_size=1), [1, 2], LAYER),
    read(call("config.effective", "NAME/layer"), [1, 2], LAYER),
    read(call("config.history", "NAME/a", page_size=1), [2, 1], VERSIONS),
    read(call("config.diff", "NAME/a", 1, 2), [1, 2], VERSIONS),
    read(call("config.get_schema", "NAME/a"), {"type": "integer"}, [SET_SCHEMA]),
    read(call("config.schemas", "NAME"), ["NAME/a"], [SET_SCHEMA]),
    refused(call("config.validate", "NAME/a", 1.5), "schema_violation", [SET_SCHEMA]),
    write(call("config.put", "NAME/a", 5), 1, ENTRY, [5, 1], overwrite=VERSIONS[:1]),
    write(call("config.delete", "NAME/a"), 2, ENTRY, None, VERSIONS[:1], VERSIONS[:1]),
    write(call("config.rollback", "NAME/a", 1), 3, ENTRY, [1, 3], VERSIONS, VERSIONS[1:]),
    write(call("config.publish", {"NAME/a": 5, "NAME/b": 6}), [1, 1], ENTRY, [5, 1], overwrite=VERSIONS[:1]),
    write(call("config.set_schema", "NAME/a", {"type": "string"}), None, SCHEMA, {"type": "string"}, overwrite=[SET_SCHEMA]),
    write(call("config.delete_schema", "NAME/a"), None, SCHEMA, None, [SET_SCHEMA], [SET_SCHEMA]),

    read(call("services.instances", "NAME"), [2], [REGISTER_RIVAL]),
    write(REGISTER, None, INSTANCES, [[1, "passing"]], overwrite=[REGISTER_RIVAL]),
    # The API repeats heartbeats, so the rival does not overwrite the status. The registration has its own scenario.
    dataclasses.replace(write(call("registration.set_status", "warning"), None, INSTANCES, [[1, "warning"]], opening=REGISTER),
                        routes="heartbeat"),
    Scenario("registration.set_status-refused", (REGISTER[0], "registration.set_status"), refused_status, ("none",),
             clients=("blocking", "asyncio")),
    write(call("registration.close"), None, INSTANCES, [], overwrite=[REGISTER_RIVAL], opening=REGISTER),

    read(call("topics.offsets", "NAME"), [0, 1, 2], [PUBLISH]),
    read(call("topics.read", "NAME"), [1, 2, 3], [PUBLISH]),
    write(call("topics.publish", "NAME", 5, 6), [0, 1], MESSAGES, [5, 6]),
    write(call("topics.delete", "NAME"), None, MESSAGES, [], [PUBLISH], [PUBLISH]),
    write(call("topics.set_retention", "NAME", messages_max=5), None,
          ("GET /topics/NAME", lambda topic: topic["retention"].get("messages_max")), 5,
          [PUBLISH], ['PUT /topics/NAME {"retention": {"messages_max": 9}}']),
    write(call("topics.create_consumer", "NAME", "c"), None, UNREAD, [1, 2, 3], [PUBLISH], [f"DELETE {CONSUMER}"]),
    write(call("topics.delete_consumer", "NAME", "c"), None, UNREAD, None, CONSUMING, CONSUMING[1:]),
    # An acknowledgement is idempotent and has no key, so the rival does not rewind the consumer.
    write(call("topics.ack", "NAME", "c", 0), None, UNREAD, [2, 3], CONSUMING),
    write(call("topics.seek", "NAME", "c", 2), None, UNREAD, [3], CONSUMING, [REWIND]),
    Scenario("topics.fetch", ("topics.fetch",), fetch),
]
