"""An open registration of a service instance."""

import asyncio
import random
from collections.abc import Callable, Iterable
from typing import Literal

from caucus import _clock
from caucus._arguments import checked_methods
from caucus._encoding import Fields, present
from caucus._ownership import BY_OPERATOR, Ownership, PredecessorError, Registrar, Send, is_absent
from caucus._request import Request
from caucus._tasks import cancel
from caucus._transport import TIMEOUT_DEFAULT, Transport, backoff, log
from caucus.errors import ConditionFailedError, NotFoundError, ServerError
from caucus.resources import AsyncResource

Status = Literal["passing", "warning", "critical"]

POLL_INTERVALS = 3
"""The check intervals between two reads of a checked instance."""
POLL_SECONDS_MAX = 30.0
REASON_BYTES_MAX = 1024


@checked_methods
class AsyncRegistration(AsyncResource):
    """A registered instance. An open registration registers again if its ID is absent, and never changes a successor."""

    def __init__(
        self,
        transport: Transport,
        path: str,
        body: Fields,
        sent: float,
        warnings: Iterable[str],
        *,
        revision: int = 0,
        registrar: Registrar | None = None,
    ) -> None:
        self.warnings = tuple(warnings)
        """The server's warnings about the registration, such as a name that DNS cannot serve."""
        self._registrar = registrar = registrar or Registrar(transport)
        self._transport = transport
        self._ownership = Ownership(registrar, path, body, revision)
        self._path = path
        self._is_checked = "check" in body
        self._health: Fields = {"status": "passing"}
        # An invalid status gives way to the previous one, and then to the last one that the server accepted.
        self._accepted = self._fallback = self._health
        self._pending: Fields | None = None
        """The maintenance that the application has requested and the cluster has not confirmed. An end has no fields."""
        # A heartbeat with the previous status must not overtake a change of the status.
        self._sending = asyncio.Lock()
        # A deregistration must not overtake a repeated registration.
        self._registering = asyncio.Lock()
        self._may_register = True
        self._is_closed = False
        self._is_superseded = False
        self._callbacks: list[Callable[[], object]] = []
        # A program that repeats a checked registration without closing the earlier ones must not accumulate tasks.
        if stop_polling := registrar.pollers.pop(path, None):
            stop_polling()
        if self._is_checked:
            registrar.pollers[path] = self._stop_polling
            # The instance outlives its client, so the polls must not keep the thread of a dropped client running.
            self._task = self._transport.spawn(self._poll(body["check"]["interval"]))
        else:
            self._task = self._transport.spawn_keepalive(self._send_heartbeats(body["ttl"], sent))

    @property
    def is_superseded(self) -> bool:
        """Whether another registration holds the ID, as far as this process knows. The property sends no request."""
        return self._is_superseded

    def on_superseded(self, callback: Callable[[], object]) -> None:
        """Calls `callback` once in the event loop if another registration takes the ID before this one is closed."""
        self._callbacks.append(callback)
        if self._is_superseded:
            self._report_successor()

    async def set_status(self, status: Status, note: str = "") -> None:
        """Reports a status immediately, and in all later heartbeats. An invalid status or note changes nothing.

        The next health check overrides the status. Use `set_maintenance` to withdraw a checked instance.
        """
        async with self._sending:
            self._fallback, self._health = self._health, {"status": status, "note": note}
            await self._synchronize(self._transport.send, sends_heartbeat=True)

    async def set_maintenance(self, reason: str = "") -> None:
        """Makes the instance critical until `end_maintenance`, whatever its heartbeats or its health check report.

        An operator can also end the maintenance. If an operator has started one, that one continues with its reason.
        After a transient error or a cancellation of either method, the next heartbeat or poll completes the change.
        """
        if len(reason.encode()) > REASON_BYTES_MAX:
            raise ValueError(f"`reason` must have at most {REASON_BYTES_MAX} bytes")
        await self._change_maintenance({"maintenance": reason})

    async def end_maintenance(self) -> None:
        """Ends the maintenance of the instance, if it has any, even an operator's."""
        await self._change_maintenance({})

    async def close(self) -> None:
        """Deregisters the instance, unless another registration holds the ID."""
        if self._is_closed or self._transport.pool.is_inherited:
            return
        self._is_closed, self._may_register = True, False
        if self._registrar.pollers.get(self._path) == self._stop_polling:
            del self._registrar.pollers[self._path]
        try:
            async with self._registering:
                await cancel([self._task])
        finally:
            self._task.cancel()
        await self._ownership.deregister()

    def _stop_polling(self) -> None:
        self._may_register = False
        self._task.cancel()
        self._report_successor()

    def _report_successor(self) -> None:
        if self._is_closed:
            return
        if not self._is_superseded:
            log.warning("another registration has superseded %s", self._path)
        self._is_superseded = True
        while self._callbacks:
            asyncio.get_running_loop().call_soon(self._callbacks.pop(0))

    async def _change_maintenance(self, requested: Fields) -> None:
        async with self._sending:
            self._pending = requested
            await self._synchronize(self._transport.send, sends_heartbeat=not self._is_checked)

    async def _synchronize(self, send: Send, sends_heartbeat: bool) -> None:
        """Brings the instance into the state of this object. The caller holds `_sending`."""
        try:
            try:
                await self._update(send, sends_heartbeat)
            except NotFoundError as error:
                if not (is_absent(error) and await self._register_again(isinstance(error, PredecessorError))):
                    raise
                await self._update(send, sends_heartbeat)
        except ConditionFailedError:
            self._report_successor()
        else:
            self._is_superseded = False

    def _desired_maintenance(self) -> Fields:
        """Returns the maintenance after the pending change. As in the server, a start does not replace an operator's."""
        known = self._ownership.maintenance
        return known if self._pending is None or (self._pending and known.get(BY_OPERATOR)) else self._pending

    def _abandon_refused_change(self, error: ServerError) -> None:
        """Drops the pending change after a permanent error, because it would block every later heartbeat."""
        if not (error.transient or is_absent(error) or isinstance(error, ConditionFailedError)):
            self._pending = None

    async def _register_again(self, replaces: bool) -> bool:
        status = self._health["status"] if self._health["status"] in ("passing", "warning") else "critical"
        health, maintenance = present(status=None if self._is_checked else status), self._desired_maintenance()
        async with self._registering:
            if not self._may_register:
                return False
            try:
                # The registration includes the maintenance, so that the instance is never discoverable in between.
                await self._ownership.register_again(health | maintenance, replaces)
            except ServerError as error:
                if not (maintenance.get(BY_OPERATOR) and error.code == "permission_denied"):
                    self._abandon_refused_change(error)
                    raise
                # An operator cannot end the maintenance of an absent instance, which would thus never return.
                log.warning("registering %s without the operator's maintenance: %s", self._path, error)
                await self._ownership.register_again(health, replaces)
        log.info("%s was absent, and is registered again", self._path)
        return True

    async def _update(self, send: Send, sends_heartbeat: bool) -> None:
        if self._pending is not None:
            try:
                await self._send_maintenance(self._pending.get("maintenance"))
            except ServerError as error:
                self._abandon_refused_change(error)
                raise
            self._ownership.maintenance, self._pending = self._desired_maintenance(), None
        if sends_heartbeat:
            await self._send_heartbeat(send)
        else:
            await self._ownership.read(send)

    async def _send_maintenance(self, reason: str | None) -> None:
        path = f"{self._path}/maintenance"
        request = Request("DELETE", path) if reason is None else Request("PUT", path, json={"reason": reason})
        await self._ownership.write(request.recorded(), self._transport.send)

    async def _send_heartbeat(self, send: Send) -> None:
        """Discards an invalid status, which would fail all later heartbeats. Any heartbeat can be the first to deliver it."""
        try:
            await self._ownership.send_heartbeat(self._health, send)
        except (ServerError, UnicodeError) as error:
            if isinstance(error, UnicodeError) or error.status in (400, 413):
                self._health, self._fallback = self._fallback, self._accepted
            raise
        self._accepted = self._fallback = self._health

    async def _send_heartbeats(self, ttl: int, sent: float) -> None:
        """The interval counts from the start of the last successful heartbeat, so a slow one does not delay the next."""

        async def send(request: Request) -> Fields:
            async with asyncio.timeout(max(self._transport.timeout, min(ttl, TIMEOUT_DEFAULT))):
                return (await self._transport.hedge(request, ttl))[1]

        failures = 0
        while True:
            await _clock.sleep_until(sent + ttl / 3)
            try:
                async with self._sending:
                    started = _clock.now()
                    await self._synchronize(send, sends_heartbeat=True)
                sent, failures = started, 0
            except Exception as error:  # noqa: BLE001 - only `close` ends the heartbeats
                log.warning("the heartbeat of %s failed: %s", self._path, str(error) or type(error).__name__)
                failures += 1
                await asyncio.sleep(backoff(failures))

    async def _poll(self, interval: int) -> None:
        """Reads only this instance. A watch would send every change of the service to each of its instances."""
        while True:
            await asyncio.sleep(min(POLL_INTERVALS * interval, POLL_SECONDS_MAX) * random.uniform(0.8, 1))
            try:
                async with self._registrar.polls, self._sending:
                    await self._synchronize(self._transport.send, sends_heartbeat=False)
            except Exception as error:  # noqa: BLE001 - only `close` ends the polls
                log.warning("failed to verify the registration of %s: %s", self._path, str(error) or type(error).__name__)
