"""The pauses and deadlines of a client whose attempts are refused, on a simulated clock."""

import asyncio
from types import SimpleNamespace

import pytest

from caucus import AsyncClient
from caucus._request import Request
from caucus.errors import from_problem
from cluster import HOST

RETRY_AFTER = 10


def retry_of(code: str, status: int, timeout: float) -> tuple[float, float]:
    """Fails the attempt at the first of two endpoints. Returns the pause, and the timeout that the retry sends."""
    pauses: list[float] = []
    timeouts: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    async def attempt(_endpoint: int, request: Request, *_: object, **__: object) -> None:
        timeouts.append(float(request.headers["Caucus-Timeout"]))
        if len(timeouts) == 1:
            error = from_problem("GET", {"code": code, "status": status, "retryable": True})
            error.retry_after = RETRY_AFTER
            raise error

    async def main() -> None:
        async with AsyncClient([f"{HOST}:1", f"{HOST}:2"], timeout=timeout) as client:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(client._transport, "_attempt", attempt)
                patch.setattr("caucus._transport.time", SimpleNamespace(monotonic=lambda: sum(pauses)))
                patch.setattr(asyncio, "sleep", sleep)
                await client._transport.send(Request("GET", "/v1/kv/a"))

    asyncio.run(main())
    return sum(pauses), timeouts[1]


@pytest.mark.parametrize(("code", "status"), [("busy", 503), ("limit_reached", 429)])
def test_a_refusal_pauses_for_retry_after_with_jitter(code: str, status: int) -> None:
    pauses = {retry_of(code, status, 100)[0] for _ in range(10)}
    assert RETRY_AFTER <= min(pauses) < max(pauses) <= 1.5 * RETRY_AFTER


def test_jitter_delays_no_failover_and_costs_no_attempt() -> None:
    assert retry_of("unavailable", 503, 100) == (0, 40)
    assert retry_of("busy", 503, 5) == (0, 2)
    assert retry_of("limit_reached", 429, 10.2)[0] < 10.2


def test_a_retry_sends_only_the_remaining_time() -> None:
    pause, sent = retry_of("busy", 503, 16)
    assert sent == pytest.approx(16 - pause, abs=0.001)
