"""Service registrations of the Rust SDK and the command line: an open one returns, and leaves its successor alone."""

import asyncio
import dataclasses

from suites.conformance.case import LIMIT_S, Case, Scenario, expect
from suites.conformance.scenarios.calls import INSTANCES, REGISTER, REGISTER_RIVAL, call, read, refused, write

INSTANCE = "/services/NAME/one"
POLL_S = 0.5
# A short TTL brings the next heartbeat forward. An expiry only causes a further registration.
TTL_S = 6
IF_ABSENT = call("services.register_if_absent", *REGISTER[1], ttl=600)


async def instances(case: Case) -> object:
    return INSTANCES[1](await case.rival.send(INSTANCES[0]))


async def await_registration(case: Case) -> None:
    for _ in range(int(LIMIT_S / POLL_S)):
        if await instances(case) == [[1, "passing"]]:
            return
        await asyncio.sleep(POLL_S)
    raise AssertionError(f"the instance did not register within {LIMIT_S} s")


async def expect_return(case: Case, closing: str) -> None:
    await await_registration(case)
    await case.start_outage()
    await case.rival.send(f"DELETE {INSTANCE}", 404)
    await await_registration(case)
    await case.call(closing)
    if not case.may_fail:
        expect("the service after the deregistration", await instances(case), [])


async def absent_id(case: Case) -> None:
    await case.call(REGISTER[0], *REGISTER[1], ttl=TTL_S)
    await expect_return(case, "registration.close")


async def run_program(case: Case) -> None:
    """The program's exit code shows that no fault has stopped it. A node's port stands in for that of the program."""
    await case.call("services.run", *REGISTER[1], case.rival.endpoint, ttl=TTL_S)
    await expect_return(case, "program.close")


async def successor(case: Case) -> None:
    await case.call(REGISTER[0], *REGISTER[1], ttl=TTL_S)
    await case.start_outage()
    await case.rival.send(REGISTER_RIVAL)
    await case.call("registration.wait_lost")
    await case.call("registration.close")
    await case.settle()
    expect("the successor", await instances(case), [[2, "passing"]])


SCENARIOS = [
    Scenario("absent-instance", (REGISTER[0], "registration.close"), absent_id, clients=("rust",)),
    Scenario("services.run", ("services.run", "program.close"), run_program),
    Scenario("superseded-instance", (REGISTER[0], "registration.wait_lost", "registration.close"), successor,
             clients=("rust",)),
    read(call("services.is_listed", "NAME"), True, [REGISTER_RIVAL]),
    write(IF_ABSENT, None, INSTANCES, [[1, "passing"]], overwrite=[f"DELETE {INSTANCE}"]),
    refused(IF_ABSENT, "condition_failed", [REGISTER_RIVAL]),
    dataclasses.replace(write(call("registration.set_maintenance", "upgrade"), None, INSTANCES, [[1, "critical"]],
                              overwrite=[f"DELETE {INSTANCE}/maintenance"], opening=REGISTER),
                        name="instance-maintenance", routes="maintenance", clients=("rust", "cli")),
]
