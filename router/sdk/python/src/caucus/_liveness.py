"""Detects endpoints that are frozen, unreachable or isolated from their cluster.

A frozen endpoint neither responds nor closes its connections. A timeout cannot distinguish it from a wait for a lock or a quiet
watch, so the client probes `/healthz` on another connection. An endpoint counts as unresponsive only while another endpoint
responds: a client with a slow network, or without an alternative, keeps waiting.

An isolated node responds and sends heartbeats, but fails a readiness check. It counts as isolated only while another endpoint
passes the same check, so a cluster without a quorum still receives the requests that need none.
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from caucus._http import Pool
from caucus._request import Request
from caucus._tasks import cancel, race
from caucus.errors import ClosedError, ServerError, TransportError

FRESH = 1.0
"""The seconds for which a response proves that its endpoint is alive."""
GRACE = 1.0
"""The seconds that an endpoint has to respond before the others are probed."""
INTERVAL = 3.0
"""The seconds between probes during a long wait."""
READINESS_INTERVAL = 2.0
"""The seconds between readiness probes, and their timeout. A node needs up to 1 s to find that it is not ready."""
PROBE_TIMEOUT = 5.0
RETRY_PAUSE = 0.2
ANY_GROUP = "/readyz"
"""An isolated node fails within about 6 s. This check also distinguishes nodes while a group has no quorum."""
ALL_GROUPS = "/readyz/linearizable_read"
"""A node fails at once without the placement leader, and within 2 s without one of the data groups."""
CONFIRMATIONS = 2
"""The comparisons in a row that confirm a lost group. An election can end between the probes of one comparison."""


class Liveness:
    """The time of each endpoint's last response, shared by all requests and streams of a client."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._responded = [-math.inf for _ in pool.bases]
        # Concurrent requests share one probe.
        self._probing = [asyncio.Lock() for _ in pool.bases]
        checks = [(endpoint, path) for endpoint in range(len(pool.bases)) for path in (ANY_GROUP, ALL_GROUPS)]
        self._probing_readiness = {check: asyncio.Lock() for check in checks}
        self._readiness: dict[tuple[int, str], tuple[float, bool | None]] = dict.fromkeys(checks, (-math.inf, None))

    @property
    def has_responded(self) -> bool:
        """Whether any endpoint has ever responded."""
        return max(self._responded) > -math.inf

    def record(self, endpoint: int) -> None:
        self._responded[endpoint] = time.monotonic()

    async def is_unresponsive(self, endpoint: int) -> bool:
        """An endpoint that refuses connections is not unresponsive, because a request to it fails immediately."""
        if len(self._responded) == 1 or self._is_fresh(endpoint):
            return False
        return await race(self._probe(endpoint), self._alternative(endpoint)) != endpoint

    @asynccontextmanager
    async def limit(self, endpoint: int, seconds: float | None) -> AsyncIterator[None]:
        """Raises `TimeoutError` in the block after `seconds`, or earlier if the endpoint can no longer serve."""
        monitors: list[asyncio.Task[None]] = []
        async with asyncio.timeout(seconds) as timeout:
            # Most blocks end before the timer fires, and need no task.
            timer = asyncio.get_running_loop().call_later(
                FRESH, lambda: monitors.append(asyncio.create_task(self._monitor(endpoint, timeout)))
            )
            try:
                yield
            finally:
                timer.cancel()
                for monitor in monitors:
                    monitor.cancel()

    async def _monitor(self, endpoint: int, timeout: asyncio.Timeout) -> None:
        if len(self._responded) == 1:
            return
        with suppress(ClosedError):
            isolations = self._isolation(endpoint, ANY_GROUP, 0), self._isolation(endpoint, ALL_GROUPS, CONFIRMATIONS)
            await race(self._silence(endpoint), *isolations)
            if not timeout.expired():
                timeout.reschedule(0)

    async def _silence(self, endpoint: int) -> None:
        while await race(self._response(endpoint), self._alternative(endpoint)) == endpoint:
            await asyncio.sleep(INTERVAL)

    async def _isolation(self, endpoint: int, path: str, confirmations: int) -> None:
        while True:
            is_isolated = await self._is_isolated(endpoint, path, FRESH)
            for _ in range(confirmations):
                is_isolated = is_isolated and await self._is_isolated(endpoint, path, 0)
            if is_isolated:
                return
            await asyncio.sleep(READINESS_INTERVAL)

    async def _is_isolated(self, endpoint: int, path: str, age_max: float) -> bool:
        if await self._is_ready(endpoint, path, age_max) is not False:
            return False
        endpoints = range(len(self._responded))
        others = {asyncio.create_task(self._is_ready(other, path, age_max)) for other in endpoints if other != endpoint}
        try:
            pending = others
            while pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                if any(task.result() for task in done):
                    return True
            return False
        finally:
            await cancel(others)

    async def _is_ready(self, endpoint: int, path: str, age_max: float) -> bool | None:
        """Returns `None` if the endpoint does not respond. A proxy that hides the route counts as ready."""
        called = time.monotonic()
        async with self._probing_readiness[endpoint, path]:
            probed, is_ready = self._readiness[endpoint, path]
            if called < probed + age_max:
                return is_ready
            try:
                async with asyncio.timeout(READINESS_INTERVAL):
                    await (await self._pool.begin(self._pool.bases[endpoint], Request("GET", path))).read()
                is_ready = True
            except ServerError as error:
                is_ready = error.status < 500
            except TransportError, TimeoutError:
                is_ready = None
            self._readiness[endpoint, path] = time.monotonic(), is_ready
            return is_ready

    def _is_fresh(self, endpoint: int) -> bool:
        return time.monotonic() - self._responded[endpoint] < FRESH

    async def _alternative(self, endpoint: int) -> int:
        """Returns another endpoint that responds after the grace period."""
        await asyncio.sleep(GRACE)
        return await race(*(self._response(other) for other in range(len(self._responded)) if other != endpoint))

    async def _response(self, endpoint: int) -> int:
        """Probes an endpoint until it responds."""
        while True:
            await self._probe(endpoint)
            if self._is_fresh(endpoint):
                return endpoint
            await asyncio.sleep(RETRY_PAUSE)

    async def _probe(self, endpoint: int) -> int:
        """Returns when the endpoint has responded with any status, or the connection has failed."""
        async with self._probing[endpoint]:
            while not self._is_fresh(endpoint):
                try:
                    with suppress(ServerError):
                        async with asyncio.timeout(PROBE_TIMEOUT):
                            await (await self._pool.begin(self._pool.bases[endpoint], Request("GET", "/healthz"))).read()
                    self.record(endpoint)
                except TimeoutError:
                    continue
                except TransportError:
                    break
        return endpoint
