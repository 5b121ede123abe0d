"""Leases with automatic keepalives."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress

from caucus._request import Request
from caucus._tasks import cancel
from caucus._transport import Transport, log
from caucus.errors import CaucusError
from caucus.resources import AsyncResource

CLEANUP_SECONDS = 2.0
"""The time limit of a revocation whose failure is ignored, because the lease then expires."""
_EXPIRED = "the TTL passed without a successful keepalive"
_CLOSED = "its holder released it"


class AsyncLease(AsyncResource):
    """A lease that is kept alive until it is closed or lost."""

    def __init__(self, transport: Transport, lease_id: str, ttl: int, sent: float) -> None:
        self.id = lease_id
        self.ttl = ttl
        self._transport = transport
        # The server counts the TTL from a later time than the sending of the request, so this deadline is conservative.
        self._until = sent + ttl
        self._reason: str | None = None
        self._is_closed = False
        self._ended = asyncio.Event()
        self._keeper = transport.spawn(self._keep_alive())
        self._keeper.add_done_callback(lambda _: self._lose("the client was closed"))

    @property
    def end_reason(self) -> str | None:
        """The reason why the lease may have ended, or `None` while it is valid."""
        # The clock decides even if a blocked event loop has delayed the keepalive task.
        return self._reason or (_EXPIRED if time.monotonic() >= self._until else None)

    @property
    def is_alive(self) -> bool:
        return self.end_reason is None

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Returns `True` when the lease is lost or closed, or `False` after the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._ended.wait()
        return not self.is_alive

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once in the event loop if the lease is lost before it is closed."""
        self._keeper.add_done_callback(lambda _: None if self._reason == _CLOSED else callback())

    async def close(self) -> None:
        """Revokes the lease, which deletes all keys that are attached to it."""
        if self._is_closed:
            return
        self._is_closed = True
        self._reason = self.end_reason or _CLOSED
        self._ended.set()
        await cancel([self._keeper])
        await self._transport.find(Request("DELETE", f"/v1/leases/{self.id}"))

    async def _abandon(self) -> None:
        with suppress(CaucusError, TimeoutError):
            async with asyncio.timeout(CLEANUP_SECONDS):
                await self.close()

    def _lose(self, reason: str) -> None:
        if self._reason is None:
            log.warning("lease %s is lost: %s", self.id, reason)
            self._reason = reason
            self._ended.set()
            self._keeper.cancel()

    async def _keep_alive(self) -> None:
        request = Request("POST", f"/v1/leases/{self.id}/keepalive")
        try:
            while True:
                await asyncio.sleep(self._until - self.ttl * 2 / 3 - time.monotonic())
                async with asyncio.timeout(self._until - time.monotonic()):
                    sent = await self._transport.hedge(request, self.ttl)
                # A caller may already have seen the deadline pass, and a loss is final.
                if not self.is_alive:
                    raise TimeoutError
                self._until = sent + self.ttl
        except TimeoutError:
            self._lose(_EXPIRED)
        except CaucusError as error:
            self._lose(str(error))


async def grant(transport: Transport, ttl: int, delay: int = 0) -> AsyncLease:
    """Grants a lease that the server keeps for `delay` seconds longer than the client trusts it."""
    if ttl < 1 or delay < 0:
        raise ValueError("`ttl` must be at least 1, and `delay` must not be negative")
    sent = time.monotonic()
    lease_id = (await transport.send(Request("POST", "/v1/leases", json={"ttl": ttl + delay}).once()))["lease"]
    # After a failover, little of the TTL is known to remain, so a keepalive comes first.
    if time.monotonic() - sent > ttl / 3:
        sent = time.monotonic()
        await transport.send(Request("POST", f"/v1/leases/{lease_id}/keepalive"))
    return AsyncLease(transport, lease_id, ttl, sent)
