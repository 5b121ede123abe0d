"""Requests that affect an instance only while one registration holds its ID."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from caucus._encoding import Fields
from caucus._request import Request
from caucus._transport import Transport
from caucus.errors import CaucusError, ConditionFailedError, NotFoundError, ServerError, from_problem

Send = Callable[[Request], Awaitable[Fields]]

BY_OPERATOR = "maintenance_by_operator"
CONCURRENT_POLLS_MAX = 16
"""During an outage, the polls of many registrations must leave request slots for the application."""


@dataclass
class Registrar:
    """The state that all registrations of a client share."""

    transport: Transport
    polls: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(CONCURRENT_POLLS_MAX))
    pollers: dict[str, Callable[[], None]] = field(default_factory=dict)
    """The function that stops the polling registration of each path."""


class PredecessorError(NotFoundError):
    """An earlier registration holds the ID, as it can after a restore. This registration is absent, and may replace it."""

    code = "instance_not_found"
    status = 404


def is_absent(error: ServerError) -> bool:
    return error.code == "instance_not_found"


def _maintenance_of(response: Fields) -> Fields:
    return {name: response[name] for name in ("maintenance", BY_OPERATOR) if name in response}


class Ownership:
    """The methods raise `ConditionFailedError` if a successor holds the ID, and `NotFoundError` if the ID is absent."""

    def __init__(self, registrar: Registrar, path: str, body: Fields, revision: int) -> None:
        self._registrar = registrar
        self._path = path
        self._body = body
        self._revision = revision
        """The revision of the latest registration that is known to have succeeded."""
        self._is_outcome_unknown = not self._revision
        """Whether a later registration may have succeeded."""
        self.maintenance: Fields = {}
        """The maintenance that the cluster has last accepted or reported, as the fields of a registration."""

    async def read(self, send: Send) -> Fields:
        """Returns the instance."""
        found = await send(Request("GET", self._path))
        was_unknown, self._is_outcome_unknown = self._is_outcome_unknown, False
        # A restore can bring back an earlier registration.
        is_earlier = found["revision"] < self._revision
        is_alike = all(found[name] == self._body[name] for name in ("address", "port", "tags"))
        if found["revision"] != self._revision and not (is_alike and (is_earlier or was_unknown)):
            if is_earlier:
                raise PredecessorError(f"GET {self._path} failed: an earlier registration holds the ID")
            # An operator's maintenance belongs to the ID, so it also starts and ends while a successor holds that.
            if found.get(BY_OPERATOR):
                self.maintenance = _maintenance_of(found)
            elif self.maintenance.get(BY_OPERATOR):
                self.maintenance = {}
            problem = {"code": "condition_failed", "status": 412, "detail": "another registration holds the ID"}
            raise from_problem(f"GET {self._path}", problem)
        self._revision, self.maintenance = found["revision"], _maintenance_of(found)
        return found

    async def send_heartbeat(self, health: Fields, send: Send) -> None:
        response = await self.write(Request("POST", f"{self._path}/heartbeat", json=health), send)
        self.maintenance = _maintenance_of(response)

    async def write(self, request: Request, send: Send) -> Fields:
        """Sends a request under the condition `registered`."""
        if self._is_outcome_unknown or not self._revision:
            await self.read(send)
        try:
            return await send(replace(request, query={"registered": self._revision}))
        except ConditionFailedError:
            # The read adopts an earlier registration of this instance, or raises the error for a predecessor or a successor.
            await self.read(send)
            return await send(replace(request, query={"registered": self._revision}))

    async def register_again(self, changes: Fields, replaces: bool) -> None:
        """Registers only an absent ID, unless `replaces` is set."""
        send, was_unknown, self._is_outcome_unknown = self._registrar.transport.send, self._is_outcome_unknown, True
        # Without an idempotency key, a copy of this request would look like a successor.
        request = Request("PUT", self._path, json=self._body | changes, headers={} if replaces else {"If-None-Match": "*"})
        try:
            if revision := (await send(request.recorded())).get("revision"):
                self._revision, self._is_outcome_unknown = revision, False
            self.maintenance = _maintenance_of(changes)
        except CaucusError as error:
            self._is_outcome_unknown = was_unknown or error.outcome == "unknown"
            if not isinstance(error, ConditionFailedError):
                raise
            # The existing instance can come from an earlier call, or from an attempt whose key the cluster has ignored.
            await self.read(send)

    async def deregister(self) -> None:
        """Removes the instance, unless it is absent or belongs to a successor."""
        try:
            with suppress(ConditionFailedError):
                await self.write(Request("DELETE", self._path).recorded(), self._registrar.transport.send)
        except NotFoundError as error:
            if not is_absent(error):
                raise
