"""The registrations, raw reads and merged layers of the Python client."""

import asyncio
import dataclasses

from suites.conformance.case import LIMIT_S, Case, Scenario, expect
from suites.conformance.scenarios.calls import INSTANCES, REGISTER, REGISTER_RIVAL, VERSIONS, call, read, write
from suites.conformance.scenarios.registrations import INSTANCE, POLL_S, TTL_S, absent_id, instances
from suites.conformance.scenarios.streams import produce, read_through

CLIENTS = ("blocking", "asyncio")
START_MAINTENANCE = f'PUT {INSTANCE}/maintenance {{"reason": "rival"}}'
MAINTENANCE = call("registration.set_maintenance", "upgrade")


async def successor(case: Case) -> None:
    await case.call(REGISTER[0], *REGISTER[1], ttl=TTL_S)
    await case.start_outage()
    await case.rival.send(REGISTER_RIVAL)
    for _ in range(int(LIMIT_S / POLL_S)):
        if await case.call("registration.is_superseded"):
            break
        await asyncio.sleep(POLL_S)
    else:
        raise AssertionError(f"the registration reported no successor within {LIMIT_S} s")
    await case.call("registration.close")
    await case.settle()
    expect("the successor", await instances(case), [[2, "passing"]])


async def end_maintenance(case: Case) -> None:
    await case.call(REGISTER[0], *REGISTER[1], **REGISTER[2])
    await case.rival.send(START_MAINTENANCE)
    await case.start_outage()
    await case.call("registration.end_maintenance")
    expect("the service", await instances(case), [[1, "passing"]])
    await case.rival.send(START_MAINTENANCE)
    await case.settle()
    expect("a late request has ended the next maintenance: the service", await instances(case), [[1, "critical"]])


async def watch_layers(case: Case) -> None:
    """The view delivers each state once, also after a reconnect, and no change that the upper layer covers."""
    upper, lower = "PUT /config/NAME/upper/a VALUE", "PUT /config/NAME/lower/a VALUE"
    await produce(case, upper, 1)
    await case.call("config.watch_effective", "NAME/lower", "NAME/upper", require_current=True)
    found = await read_through(case, 1)
    await case.start_outage()
    await produce(case, lower, 3)
    await produce(case, upper, 2)
    found += await read_through(case, 2)
    await case.rival.send("DELETE /config/NAME/upper/a")
    expect("the states", found + await read_through(case, 3), [1, 2, 3])


SCENARIOS = [dataclasses.replace(scenario, name=f"python-{scenario.name}", clients=CLIENTS) for scenario in (
    Scenario("absent-instance", (REGISTER[0], "registration.close"), absent_id),
    Scenario("superseded-instance", (REGISTER[0], "registration.is_superseded", "registration.close"), successor),
    dataclasses.replace(write(MAINTENANCE, None, INSTANCES, [[1, "critical"]], overwrite=[f"DELETE {INSTANCE}/maintenance"],
                              opening=REGISTER), name="maintenance", routes="maintenance"),
    Scenario("end-maintenance", (REGISTER[0], "registration.end_maintenance"), end_maintenance, routes="maintenance"),
    dataclasses.replace(read(call("config.get_raw", "NAME/a"), "2", VERSIONS), name="raw-value"),
    Scenario("layers", ("config.watch_effective", "stream.next"), watch_layers),
)]
