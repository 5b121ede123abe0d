"""Operations on leases, locks and elections."""

from dataclasses import dataclass
from typing import Any, Literal

from caucus._arguments import checked_methods
from caucus._encoding import Fields, present, read_key, read_value, segment
from caucus._request import Request
from caucus._transport import Api
from caucus.leases import AsyncLease, grant
from caucus.locks import AsyncLeadership, AsyncLock
from caucus.resources import opens
from caucus.streams import AsyncStream, StateSource, open_stream


@dataclass(frozen=True)
class Leader:
    key: str
    token: int
    value: Any


def _read_leader(fields: Fields | None) -> Leader | None:
    return Leader(read_key(fields), fields["token"], read_value(fields)) if fields and "token" in fields else None


@checked_methods
class CoordinationApi(Api):
    @opens
    async def lease(self, ttl: int) -> AsyncLease:
        """Grants a lease with a TTL in seconds, and keeps it alive."""
        return await grant(self._transport, ttl)

    @opens
    async def lock(
        self,
        name: str,
        *,
        ttl: int = 30,
        wait: float | None = None,
        kind: Literal["mutex", "read", "write", "semaphore"] = "mutex",
        permits: int | None = None,
        owner: str | None = None,
        delay: int = 0,
    ) -> AsyncLock:
        """Acquires a lock. Raises `NotAcquiredError` after `wait` seconds; the default is to wait without a limit.

        A negative `wait`, such as the remainder of a past deadline, counts as 0.

        The lock stays unavailable for `delay` seconds after its holder has stopped sending keepalives and `ttl` has passed.
        """
        body = present(kind=kind, permits=permits, owner=owner)
        return await AsyncLock._acquire(self._transport, f"/v1/locks/{segment(name)}", body, ttl, delay, wait)

    @opens
    async def campaign(self, name: str, value: object = None, *, ttl: int = 10, wait: float | None = None) -> AsyncLeadership:
        """Waits until this candidate is the leader. `value` is JSON, and `wait` is as for `lock`."""
        return await AsyncLeadership._acquire(self._transport, f"/v1/elections/{segment(name)}", {"value": value}, ttl, 0, wait)

    async def leader(self, name: str) -> Leader | None:
        """Returns the leader of an election, or `None` if the election has no candidate."""
        return _read_leader(await self._transport.find(Request("GET", f"/v1/elections/{segment(name)}/leader")))

    @opens
    async def observe(self, name: str) -> AsyncStream[Leader | None]:
        """Streams the current leader and each later one. Terms that end during a reconnect are omitted."""
        request = Request("GET", f"/v1/elections/{segment(name)}/observe")
        return await open_stream(self._transport, StateSource(request, ("leader", "none"), _read_leader))
