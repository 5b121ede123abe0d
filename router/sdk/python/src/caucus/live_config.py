"""A view of merged configuration layers that stays current, and that can start during an outage."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Literal, Self

from caucus._encoding import Fields
from caucus._http import Response
from caucus._local_copy import LocalCopy, Merged
from caucus._process import FORKED
from caucus._request import Request
from caucus._tasks import race
from caucus._transport import Transport, log
from caucus.config_entries import ConfigEntry, read_entry
from caucus.errors import AuthenticationError, CaucusError, ClosedError, PermissionDeniedError, TLSError
from caucus.streams import AsyncStream, Source, connect, follow, read_items

Origin = Literal["linearizable", "serializable", "local_copy"]

RETRY_PAUSE = 5.0
"""The seconds between attempts after a permanent error, such as a revoked permission."""


@dataclass(frozen=True)
class ConfigState:
    """The merged layers at one revision."""

    revision: int
    entries: dict[str, ConfigEntry]
    """The winning entry of each name. A name is relative to its layer."""
    origin: Origin
    """The source of the state. Only a linearizable state was certainly current when it was read."""


def _request(layers: tuple[str, ...], **query: object) -> Request:
    return Request("GET", "/v1/config", {"effective": layers} | query)


def _read_merged(response: Fields) -> Merged:
    return Merged.of(response["revision"], response["entries"])


class _LayerSource(Source[Merged]):
    """The stream does not resume, so each connection starts with a whole state."""

    def reconnected(self) -> None:
        self._pages: list[Fields] = []
        self._entries: dict[str, str] = {}

    def decode(self, message: Fields) -> list[Merged]:
        if message.get("event") == "published":
            merged = Merged.of(message["revision"], message["changes"], self._entries)
        elif message.get("event") == "state":
            self._pages += message["entries"]
            if message.get("more"):
                return []
            merged, self._pages = Merged.of(message["revision"], self._pages), []
        else:
            return []
        self._entries = merged.entries
        return [merged]


class AsyncLiveConfig(AsyncStream[ConfigState]):
    """The latest state of merged layers. As a stream, it delivers the first state and then each change.

    A slow reader receives only the latest state. A read raises a permanent error once, and the view keeps retrying.
    """

    def __init__(self, transport: Transport, layers: tuple[str, ...], copy: LocalCopy | None) -> None:
        super().__init__(transport)
        self._layers = layers
        self._copy = copy
        self._source = _LayerSource(_request(layers, watch=True))
        self._response: Response | None = None
        """The connection that has delivered the first state, until the background task takes it."""
        self._error: CaucusError | None = None
        self._has_failed = False
        self._has_received = asyncio.Event()

    @property
    def state(self) -> ConfigState:
        """The latest state. The property sends no request, and raises `ClosedError` if a forked child has inherited it open."""
        # The updates stay with the parent, so the child would read the same state for ever.
        if self._transport.pool.is_inherited and not self._task.done():
            raise ClosedError(FORKED)
        return self._state

    def _is_readable(self) -> bool:
        if self._items or self._error is None:
            return bool(self._items)
        error, self._error = self._error, None
        raise error

    async def close(self) -> None:
        """Stops the updates, which ends the iteration. `state` remains readable."""
        await super().close()
        self._error = None

    async def _open(self, require_current: bool) -> Self:
        try:
            self._merged, origin = await self._first_state(require_current)
            if self._copy and origin != "local_copy":
                await self._copy.store(self._merged, is_linearizable=origin == "linearizable")
            self._show(self._merged, origin)
        except BaseException:
            self._disconnect()
            raise
        self._start(self._stay_current()).add_done_callback(lambda _: self._disconnect())
        return self

    def _disconnect(self) -> None:
        if self._response is not None:
            self._response.close()
            self._response = None

    async def _first_state(self, require_current: bool) -> tuple[Merged, Origin]:
        """In an outage, the state is the newer of a serializable read and the copy."""
        saved = await self._copy.load() if self._copy else None
        try:
            return await self._read_linearizable(awaits_cluster=require_current or saved is None), "linearizable"
        except CaucusError as error:
            if require_current or not _is_outage(error):
                raise
            found = await _read_serializable(self._transport, self._layers)
            warning = "%s; starting from %s at revision %d, which can be stale"
            if found and not (saved and saved.revision > found.revision):
                log.warning(warning, error, "a serializable read", found.revision)
                return found, "serializable"
            if not (self._copy and saved):
                raise
            log.warning(warning, error, f"the local copy {self._copy.path}", saved.revision)
            return saved, "local_copy"

    async def _read_linearizable(self, awaits_cluster: bool) -> Merged:
        """Prefers the first state of the watch, because a node reads one snapshot for all watches that start together."""
        self._source.request.awaits_cluster = awaits_cluster
        self._response = await connect(self._transport, self._source)
        # The plain read reports a lasting failure, and has its own retries.
        with suppress(CaucusError, TimeoutError):
            async with asyncio.timeout(self._transport.timeout):
                while not (states := await read_items(self._transport, self._source, self._response)):
                    pass
            return states[0]
        self._disconnect()
        return _read_merged(await self._transport.send(replace(_request(self._layers), awaits_cluster=awaits_cluster)))

    async def _stay_current(self) -> None:
        await race(self._follow_layers(), self._apply_latest())

    async def _follow_layers(self) -> None:
        while True:
            response, self._response = self._response, None
            try:
                await follow(self._transport, self._source, self._receive, response)
            except ClosedError:
                raise
            except CaucusError as error:
                if not self._has_failed:
                    log.warning("%s; keeping the configuration of revision %d", error, self._merged.revision)
                    self._error, self._has_failed = error, True
                    self._readable.set()
                await asyncio.sleep(RETRY_PAUSE)

    async def _receive(self, merged: Merged) -> None:
        self._received, self._error, self._has_failed = merged, None, False
        self._has_received.set()

    async def _apply_latest(self) -> None:
        """Skips the states that arrive during a write of the copy, so that a slow disk or a held lock builds no backlog."""
        while await self._has_received.wait():
            self._has_received.clear()
            await self._apply(self._received)

    async def _apply(self, merged: Merged) -> None:
        """The copy is written first, so that a restart never returns to an older state than the application has seen."""
        is_stale = self._state.origin != "linearizable"
        if self._copy and (is_stale or merged != self._merged):
            await self._copy.store(merged, is_linearizable=True)
        if is_stale:
            log.warning("the configuration of %s is current again", ", ".join(self._layers))
        if is_stale or merged.entries != self._merged.entries:
            self._show(merged, "linearizable")
        self._merged = merged

    def _show(self, merged: Merged, origin: Origin) -> None:
        entries = {name: read_entry(json.loads(text)) for name, text in sorted(merged.entries.items())}
        self._state = ConfigState(merged.revision, entries, origin)
        self._items.clear()
        self._items.append(self._state)
        self._readable.set()


def _is_outage(error: CaucusError) -> bool:
    """A rejected certificate is a matter of credentials, although the client retries after it."""
    return error.transient and not isinstance(error, TLSError)


async def _read_serializable(transport: Transport, layers: tuple[str, ...]) -> Merged | None:
    for endpoint in transport.endpoints():
        try:
            return _read_merged(await transport.send_once(endpoint, _request(layers, consistency="serializable")))
        except AuthenticationError, PermissionDeniedError, ClosedError:
            raise
        except CaucusError as error:
            log.debug("%s", error)
    return None
