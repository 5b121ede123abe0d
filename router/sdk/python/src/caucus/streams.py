"""Paged listings, and streams that resume on another node after a failure."""

import asyncio
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from dataclasses import replace
from typing import Any, Self

from caucus._arguments import checked
from caucus._encoding import Fields
from caucus._http import Response
from caucus._request import Request
from caucus._tasks import cancel
from caucus._transport import Transport, backoff, log, overload_pause
from caucus.errors import AuthenticationError, CaucusError, LimitError, RequestTimeoutError, ServerError, from_problem
from caucus.resources import AsyncResource

BUFFERED_MAX = 16
"""The number of items that a stream reads ahead. The server keeps the rest in its history."""
SILENCE_MAX = 45.0
"""A node sends a heartbeat every 15 s on a quiet stream. A stream that misses three has lost its connection."""
_HEADERS = {"Accept": "application/x-ndjson", "Caucus-Fragments": "true"}


class AsyncListing[T]:
    """An asynchronous iterator that holds one page in memory."""

    def __init__(
        self,
        transport: Transport,
        request: Request,
        read: Callable[[Fields], list[T]],
        continuation: Callable[[Fields], Fields | None],
    ) -> None:
        self._transport = transport
        self._request: Request | None = request
        self._read = read
        self._continuation = continuation
        self._reading = asyncio.Lock()

    async def next_page(self) -> list[T] | None:
        """Returns the next page, or `None` after the last one. A failed call can be repeated."""
        async with self._reading:
            if (request := self._request) is None:
                return None
            page = await self._transport.send(request)
            query = self._continuation(page)
            self._request = None if query is None else replace(request, query=request.query | query)
        return self._read(page)

    async def __aiter__(self) -> AsyncIterator[T]:
        while (page := await self.next_page()) is not None:
            for item in page:
                yield item


class Source[T](ABC):
    """Decodes the messages of one kind of stream, and tracks the position at which the stream resumes."""

    def __init__(self, request: Request, last_id: int | None = None) -> None:
        self.request = request
        self.last_id = last_id

    async def prelude(self) -> T | None:
        """Returns the next item that precedes the stream's messages, or `None` if no such item remains."""
        return None

    def reconnected(self) -> None:  # noqa: B027 - most sources have no such state
        """Discards the state that belongs to the previous connection."""

    def advance(self, heartbeat: Fields) -> None:
        """Takes the position of a heartbeat. A source without a position starts again after a reconnect."""
        if self.last_id is not None:
            self.last_id = heartbeat["id"]

    async def skip_gap(self, error: ServerError) -> bool:
        """Advances the position if the server has rejected it, and returns whether the stream can continue."""
        return False

    @abstractmethod
    def decode(self, message: Fields) -> list[T]: ...


class StateSource[T](Source[T]):
    """A stream of complete states. The server repeats the current state after a reconnect, so repetitions are dropped."""

    def __init__(self, request: Request, events: tuple[str, ...], read: Callable[[Fields], T]) -> None:
        super().__init__(request)
        self._events = events
        self._read = read
        # The application can modify a delivered state, and `1 == True`, so the comparison uses text.
        self._previous = ""

    def decode(self, message: Fields) -> list[T]:
        if message.get("event") not in self._events:
            return []
        state = self._read(message)
        previous, self._previous = self._previous, repr(state)
        return [] if previous == self._previous else [state]


class AsyncStream[T](AsyncResource):
    """An asynchronous iterator that retries transient failures until it is closed. A cancelled read loses no item."""

    def __init__(self, transport: Transport, source: Source[T] | None = None, response: Response | None = None) -> None:
        self._transport = transport
        self._items: deque[T] = deque()
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()
        if source is not None:
            task = self._start(follow(transport, source, self._deliver, response))
            if response is not None:
                # A task that is cancelled before its first step never closes the connection.
                task.add_done_callback(lambda _: response.close())

    def _start(self, producer: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._task = self._transport.spawn(producer)
        self._task.add_done_callback(lambda _: self._readable.set())
        return self._task

    def _is_readable(self) -> bool:
        return bool(self._items)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        self._transport.pool.check_owner()
        while not self._is_readable():
            if self._task.done():
                error = None if self._task.cancelled() else self._task.exception()
                raise error or StopAsyncIteration
            self._readable.clear()
            await self._readable.wait()
        self._writable.set()
        return self._items.popleft()

    @checked
    async def next(self, timeout: float | None = None) -> T:
        """Returns the next item. After a `TimeoutError`, the stream remains usable."""
        async with asyncio.timeout(timeout):
            return await anext(self)

    async def close(self) -> None:
        """Closes the stream, which ends the iteration."""
        if not self._transport.pool.is_inherited:
            await cancel([self._task])
        self._items.clear()

    async def _deliver(self, item: T) -> None:
        while len(self._items) >= BUFFERED_MAX:
            self._writable.clear()
            await self._writable.wait()
        self._items.append(item)
        self._readable.set()


async def follow[T](
    transport: Transport, source: Source[T], deliver: Callable[[T], Awaitable[None]], response: Response | None = None
) -> None:
    """Delivers the items of a source until a permanent error occurs. `response` is its first connection, if that is open."""
    failures = 0
    while True:
        started = time.monotonic()
        try:
            while (item := await source.prelude()) is not None:
                await deliver(item)
            response = response or await connect(transport, source)
            while True:
                for item in await read_items(transport, source, response):
                    await deliver(item)
        except CaucusError as error:
            if not error.transient:
                raise
            log.warning("%s; resuming the stream", error)
            if response is not None and not isinstance(error, LimitError):
                transport.leave(response.endpoint)
            failures = failures + 1 if time.monotonic() - started < SILENCE_MAX else 0
            pause = max(backoff(failures), error.retry_after, overload_pause(error))
        finally:
            if response is not None:
                response.close()
                response = None
        await asyncio.sleep(pause)


async def read_items[T](transport: Transport, source: Source[T], response: Response) -> list[T]:
    """Returns the items of the next message."""
    try:
        async with transport.liveness.limit(response.endpoint, None):
            message = await _skip_heartbeats(response, source)
    except TimeoutError:
        raise RequestTimeoutError(f"{response.context} failed: the node is not responding or not ready") from None
    if message.get("event") == "end":
        error = from_problem(response.context, message)
        # The next connection authenticates again. Its refusal is permanent.
        error.transient |= isinstance(error, AuthenticationError)
        raise error
    return source.decode(message)


async def _skip_heartbeats[T](response: Response, source: Source[T]) -> Fields:
    """An isolated node also sends heartbeats, so they must not restart its probes."""
    while True:
        async with asyncio.timeout(SILENCE_MAX):
            message = await response.next_message()
        if message.get("event") != "alive":
            return message
        if "id" in message:
            source.advance(message)


async def connect[T](transport: Transport, source: Source[T]) -> Response:
    source.reconnected()
    while True:
        position = {} if source.last_id is None else {"Last-Event-ID": str(source.last_id)}
        try:
            return await transport.open(replace(source.request, headers=source.request.headers | _HEADERS | position))
        except ServerError as error:
            if not await source.skip_gap(error):
                raise


async def open_stream[T](transport: Transport, source: Source[T]) -> AsyncStream[T]:
    return AsyncStream(transport, source, await connect(transport, source))
