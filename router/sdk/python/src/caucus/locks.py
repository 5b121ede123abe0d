"""Locks and leaderships. Each is a key at the head of a queue, attached to a lease."""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, Self

from caucus import txn
from caucus._blocks import Blocks
from caucus._encoding import Fields, read_key
from caucus._request import Request
from caucus._tasks import cancel, race
from caucus._transport import Transport, backoff, log
from caucus.errors import CaucusError, LostError, NotAcquiredError, ServerError
from caucus.keys import key_request
from caucus.leases import AsyncLease, grant
from caucus.resources import AsyncResource, end_block

_DELETED = "its key was deleted"
_Options = tuple[Fields, int, int, float | None]
"""The body, TTL, delay and wait of an acquisition."""


class AsyncLock(AsyncResource):
    """A held lock.

    The first `async with` block uses this acquisition, and each later one acquires the lock again. Within a block, the object
    refers to the acquisition of that block.
    """

    _ACTIONS: ClassVar[tuple[str, str]] = ("acquire", "release")

    def __init__(self, transport: Transport, path: str, lease: AsyncLease, held: Fields, options: _Options) -> None:
        self._key = read_key(held)
        self._token: int = held["token"]
        self._lease = lease
        self._options = options
        self._blocks: Blocks[AsyncLock] = Blocks()
        self._is_entered = False
        self._transport = transport
        self._path = path
        self._is_closed = False
        self._checker = transport.spawn(self._check_key())

    @classmethod
    async def _acquire(cls, transport: Transport, path: str, body: Fields, ttl: int, delay: int, wait: float | None) -> Self:
        """Waits in the queue under a lease that the client grants first.

        The lease identifies the queue entry, so a retry at another node keeps its position, and a revocation removes the entry
        whatever the outcome of the request.
        """
        until = time.monotonic() + (math.inf if wait is None else wait)
        await transport.await_cluster(until)
        lease: AsyncLease | None = None
        failures = 0
        while True:
            try:
                lease = lease or await grant(transport, ttl, delay)
                fields = body | {"lease": lease.id}
                request = Request("POST", f"{path}/{cls._ACTIONS[0]}", json=fields, wait_until=until, is_queued=True)
                held = await race(_raise_on_loss(request, lease), transport.send(request))
                return cls(transport, path, lease, held, (body, ttl, delay, wait))
            except BaseException as error:
                if lease is not None:
                    await lease._abandon()
                if not (_can_reenter(error) and transport.liveness.has_responded) or time.monotonic() >= until:
                    raise
                log.warning("%s; entering the queue again", error)
            lease, failures = None, failures + 1
            await asyncio.sleep(backoff(failures))

    async def _for_block(self, transport: Transport) -> Self:
        """Returns an acquisition that is held and that no other block uses."""
        lock = self
        if self._is_entered or self._is_closed or self._transport.pool.is_inherited:
            lock = await self._acquire(transport, self._path, *self._options)
        lock._is_entered = True
        if not lock._lease.is_alive:
            # The release raises `LostError`.
            await lock._release()
        return lock

    async def __aenter__(self) -> Self:
        lock = await self._for_block(self._transport)
        self._blocks.enter(lock)
        return lock

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await end_block((self._blocks.leave() or self)._release(), error)

    @property
    def _current(self) -> AsyncLock:
        return self._blocks.current() or self

    @property
    def key(self) -> str:
        return self._current._key

    @property
    def token(self) -> int:
        """The fencing token, which increases with each holder."""
        return self._current._token

    @property
    def lease(self) -> AsyncLease:
        return self._current._lease

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, as far as this process knows. The property sends no request."""
        return self.lease.is_alive

    @property
    def fence(self) -> txn.Compare:
        """A comparison that is true only while the lock is held."""
        return txn.create_revision(self.key, "=", self.token)

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Returns `True` when the lock is lost or released, or `False` after the timeout."""
        return await self.lease.wait_lost(timeout)

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once in the event loop if the lock is lost before it is released."""
        self.lease.on_lost(callback)

    async def close(self) -> None:
        """Releases the lock, and raises `LostError` if it was lost earlier."""
        await self._current._release()

    async def _release(self) -> None:
        if self._is_closed or self._transport.pool.is_inherited:
            return
        self._is_closed = True
        try:
            await cancel([self._checker])
            if not self._lease.is_alive:
                raise self._lost(self._lease.end_reason)
            await self._as_holder(self._ACTIONS[1], {})
        finally:
            await self._lease._abandon()

    def _lost(self, reason: str | None) -> LostError:
        return LostError(f"{self._key} with token {self._token} is no longer held: {reason}")

    async def _as_holder(self, action: str, body: Fields) -> None:
        request = Request("POST", f"{self._path}/{action}", json={"key": self._key, "token": self._token} | body)
        try:
            await self._transport.send(request.once())
        except ServerError as error:
            if error.code not in ("not_held", "not_leading"):
                raise
            self._lease._lose(_DELETED)
            raise self._lost(_DELETED) from error

    async def _check_key(self) -> None:
        """Detects a forced release, which deletes the key but leaves the lease alive."""
        while not await self._lease.wait_lost(self._lease.ttl / 3):
            # The lease's deadline covers an unavailable cluster.
            with suppress(CaucusError):
                found = await self._transport.find(key_request("GET", self._key))
                if found is None or found["create_revision"] != self._token:
                    self._lease._lose(_DELETED)


class AsyncLeadership(AsyncLock):
    """The leadership of an election. Closing it resigns."""

    _ACTIONS = ("campaign", "resign")

    async def proclaim(self, value: object) -> None:
        """Replaces the leader's JSON value. Raises `LostError` if the leadership has ended."""
        await self._current._as_holder("proclaim", {"value": value})


async def _raise_on_loss(request: Request, lease: AsyncLease) -> Fields:
    await lease.wait_lost()
    raise LostError(f"{request} failed: the lease ended during the wait: {lease.end_reason}")


def _can_reenter(error: BaseException) -> bool:
    """Whether a waiter has only lost its position. `NotAcquiredError` also ends each hour of a longer wait."""
    if isinstance(error, ServerError) and error.code in ("session_expired", "lease_not_found"):
        return True
    return isinstance(error, LostError | NotAcquiredError) or (isinstance(error, CaucusError) and error.transient)
