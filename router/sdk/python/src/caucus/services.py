"""Service registration and discovery."""

import asyncio
import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Literal

from caucus import _clock
from caucus._arguments import checked_methods
from caucus._encoding import Fields, present, segment
from caucus._request import Request
from caucus._tasks import cancel
from caucus._transport import TIMEOUT_DEFAULT, Api, Transport, backoff, log
from caucus.errors import NotFoundError, ServerError
from caucus.resources import AsyncResource, opens
from caucus.streams import AsyncStream, StateSource, open_stream

Status = Literal["passing", "warning", "critical"]


@dataclass(frozen=True)
class Instance:
    id: str
    address: str
    port: int
    tags: list[str]
    metadata: Any
    status: Status
    note: str


@dataclass(frozen=True)
class HealthCheck:
    """A check that the cluster runs: an HTTP path or a TCP port. The times are in seconds."""

    http: str | None = None
    tcp: int | None = None
    interval: int = 10
    timeout: int | None = None


def _read_instances(message: Fields) -> list[Instance]:
    return [Instance(**{field.name: found[field.name] for field in fields(Instance)}) for found in message["instances"]]


class _InstanceSource(StateSource[list[Instance]]):
    """Builds complete lists from the first list and the later changes."""

    def __init__(self, path: str) -> None:
        super().__init__(Request("GET", path), ("instances", "changed"), self._apply)
        # The application can modify a delivered instance, so each list is decoded from text.
        self._known: dict[str, str] = {}

    def reconnected(self) -> None:
        self.request = replace(self.request, query={"changes": True})

    async def skip_gap(self, error: ServerError) -> bool:
        """Requests complete lists from a node before 0.6, which rejects `changes`."""
        if error.code != "unknown_query_parameter" or not self.request.query:
            return False
        self.request = replace(self.request, query={})
        return True

    def _apply(self, message: Fields) -> list[Instance]:
        if not self.request.query:
            return _read_instances(message)
        if message["event"] == "instances":
            self._known.clear()
        for removed in message.get("removed", ()):
            self._known.pop(removed, None)
        self._known.update((found["id"], json.dumps(found)) for found in message["instances"])
        return _read_instances({"instances": [json.loads(text) for _, text in sorted(self._known.items())]})


@checked_methods
class AsyncRegistration(AsyncResource):
    """A registered instance. Without a health check, it sends heartbeats and registers again after an expiry."""

    def __init__(self, transport: Transport, path: str, body: Fields, sent: float, warnings: Iterable[str]) -> None:
        self.warnings = tuple(warnings)
        """The server's warnings about the registration, such as a name that DNS cannot serve."""
        for warning in self.warnings:
            log.warning("%s: %s", path, warning)
        self._transport = transport
        self._path = path
        self._body = body
        self._health: Fields = {"status": "passing"}
        # An invalid status gives way to the previous one, and then to the last one that the server accepted.
        self._accepted = self._fallback = self._health
        # A heartbeat with the previous status must not overtake a change of the status.
        self._sending = asyncio.Lock()
        self._is_closed = False
        self._tasks = [] if "check" in body else [transport.spawn_keepalive(self._send_heartbeats(body["ttl"], sent))]

    async def set_status(self, status: Status, note: str = "") -> None:
        """Reports a status immediately, and in all later heartbeats. An invalid status or note changes nothing."""
        async with self._sending:
            self._fallback, self._health = self._health, {"status": status, "note": note}
            with self._heartbeat() as request:
                await self._transport.send(request)

    async def close(self) -> None:
        """Deregisters the instance."""
        if not (self._is_closed or self._transport.pool.is_inherited):
            self._is_closed = True
            await cancel(self._tasks)
            await self._transport.find(Request("DELETE", self._path).recorded())

    @contextmanager
    def _heartbeat(self) -> Iterator[Request]:
        """Discards an invalid status, which would fail all later heartbeats. Any heartbeat can be the first to deliver it."""
        try:
            yield Request("POST", f"{self._path}/heartbeat", json=self._health)
        except (ServerError, UnicodeError) as error:
            if isinstance(error, UnicodeError) or error.status in (400, 413):
                self._health, self._fallback = self._fallback, self._accepted
            raise
        self._accepted = self._fallback = self._health

    async def _send_heartbeats(self, ttl: int, sent: float) -> None:
        """The interval counts from the sending of the last successful heartbeat, so a slow one does not delay the next."""
        failures = 0
        while True:
            await _clock.sleep_until(sent + ttl / 3)
            try:
                async with self._sending:
                    sent, failures = await self._renew(ttl), 0
            except Exception as error:  # noqa: BLE001 - only `close` ends the heartbeats
                log.warning("the heartbeat of %s failed: %s", self._path, str(error) or type(error).__name__)
                failures += 1
                await asyncio.sleep(backoff(failures))

    async def _renew(self, ttl: int) -> float:
        """Returns the time at which the successful request was sent."""
        try:
            async with asyncio.timeout(max(self._transport.timeout, min(ttl, TIMEOUT_DEFAULT))):
                with self._heartbeat() as request:
                    return await self._transport.hedge(request, ttl)
        except NotFoundError:
            sent = _clock.now()
            body = self._body | {"status": self._health["status"]}
            # The heartbeats repeat this write until it succeeds, so an idempotency key would only add records.
            await self._transport.send(Request("PUT", self._path, json=body))
            return sent


@checked_methods
class AsyncServices(Api):
    @opens
    async def register(
        self,
        service: str,
        instance: str,
        address: str,
        port: int,
        *,
        tags: Iterable[str] = (),
        metadata: object = None,
        ttl: int = 30,
        check: HealthCheck | None = None,
        critical_after: int | None = None,
    ) -> AsyncRegistration:
        """Registers an instance until the registration is closed."""
        path = f"/v1/services/{segment(service)}/{segment(instance)}"
        body = present(address=address, port=port, tags=list(tags), metadata=metadata, critical_after=critical_after)
        body |= {"ttl": ttl} if check is None else {"check": present(**asdict(check))}
        sent = _clock.now()
        done = await self._transport.send(Request("PUT", path, json=body).recorded())
        return AsyncRegistration(self._transport, path, body, sent, done.get("warnings", ()))

    async def instances(self, service: str, *, healthy: bool = False, tag: str | None = None) -> list[Instance]:
        """Lists the instances of a service. `healthy` omits the critical ones."""
        request = Request("GET", f"/v1/services/{segment(service)}", {"healthy": healthy, "tag": tag})
        return _read_instances(await self._transport.send(request))

    @opens
    async def watch(self, service: str) -> AsyncStream[list[Instance]]:
        """Streams the current instances, and the full list again after each change."""
        return await open_stream(self._transport, _InstanceSource(f"/v1/services/{segment(service)}/watch"))
