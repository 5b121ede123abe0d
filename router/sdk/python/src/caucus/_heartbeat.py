"""Bounds the silence of blocking requests: the section "Heartbeats" in `docs/reference/clients.md`."""

import asyncio
import time
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from caucus._http import Delivery, Pool
from caucus._request import HEARTBEATS, Request
from caucus._tasks import cancel
from caucus.errors import ServerError, TransportError

SILENCE_MAX = 5.0
"""A node sends a heartbeat every 2 s."""
PROBE_TIMEOUT = 2.0
PROBE_PAUSE = 1.0
UNSUPPORTED_PAUSE = 10.0
"""The pause after an endpoint has responded that it sends no heartbeats."""


class BlockingCall:
    """The attempts of one blocking request. Each runs in its own task, so that its connection can outlive it."""

    def __init__(self, pool: Pool, is_queued: bool) -> None:
        self._pool = pool
        self._is_queued = is_queued
        self._abandoned: list[asyncio.Task[Any]] = []
        """A node removes the queue entry of a closed connection, so these stay open until a retry has claimed the entry."""
        self._doublings = 0
        """The silent attempts in a row that had no heartbeat. Each doubles the limit, which also bounds `_abandoned`.

        A proxy that buffers is silent without a fault.
        """
        self._avoids_pool = False

    async def attempt[T](self, base: str, exchange: Coroutine[Any, Any, T], delivery: Delivery) -> T:
        """Returns the result of the exchange, or raises `TimeoutError` when its connection is silent."""
        delivery.avoids_pool, delivery.on_heartbeat = self._avoids_pool, self._on_heartbeat
        task, is_silent = asyncio.create_task(exchange), False
        try:
            await self._monitor(base, task, delivery)
            if task.done():
                return task.result()
            is_silent = self._avoids_pool = True
            self._doublings += not delivery.has_heartbeat
            raise TimeoutError
        finally:
            delivery.on_heartbeat = None
            if self._is_queued and not task.done() and (is_silent or delivery.has_heartbeat):
                self._abandoned.append(task)
            else:
                await cancel([task])

    async def close(self) -> None:
        await cancel(self._abandoned)

    def _on_heartbeat(self) -> None:
        self._doublings = 0
        while self._abandoned:
            task = self._abandoned.pop()
            task.cancel()
            task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())

    async def _monitor(self, base: str, task: asyncio.Task[Any], delivery: Delivery) -> None:
        """Returns when the task has ended, or its connection is silent."""
        started = time.monotonic()
        while not task.done():
            left = (delivery.received or started) + SILENCE_MAX * 2**self._doublings - time.monotonic()
            if left > 0:
                # A heartbeat can shorten the limit.
                await asyncio.wait([task], timeout=min(left, SILENCE_MAX))
            elif delivery.received:
                return
            else:
                probe = asyncio.create_task(self._await_support(base))
                try:
                    while not (task.done() or probe.done() or delivery.received):
                        await asyncio.wait([task, probe], timeout=SILENCE_MAX, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    await cancel([probe])
                if not delivery.received:
                    return

    async def _await_support(self, base: str) -> None:
        """Returns when the endpoint confirms that it sends heartbeats.

        A proxy can withhold them, and each needless repetition of a wait would cost writes.
        """
        while True:
            pause = PROBE_PAUSE
            with suppress(TransportError, TimeoutError):
                try:
                    async with asyncio.timeout(PROBE_TIMEOUT):
                        probe = Request("GET", "/healthz", headers={HEARTBEATS: "true"})
                        response = await self._pool.begin(base, probe, delivery=Delivery(avoids_pool=True))
                    response.close()
                    if response.header(HEARTBEATS):
                        return
                    pause = UNSUPPORTED_PAUSE
                except ServerError as error:
                    pause = PROBE_PAUSE if error.status >= 500 else UNSUPPORTED_PAUSE
            await asyncio.sleep(pause)
