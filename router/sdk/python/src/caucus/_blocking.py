"""Derives synchronous methods, with their signatures and documentation, from the asyncio implementation."""

import asyncio
import concurrent.futures
import functools
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from caucus._tasks import cancel
from caucus.errors import ClosedError
from caucus.resources import AsyncResource

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A")
A_co = TypeVar("A_co", covariant=True)
R_co = TypeVar("R_co", bound=AsyncResource, covariant=True)


class LoopThread:
    """An event loop in a daemon thread, which keeps leases alive while the calling threads are busy."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._pid = os.getpid()
        self._is_closed = False
        # No call may be submitted after the shutdown has started. A signal handler can reenter the lock.
        self._submitting = threading.RLock()
        self._thread = threading.Thread(target=self._loop.run_forever, name="caucus", daemon=True)
        self._thread.start()

    def run(self, start: Callable[[], Awaitable[T]]) -> T:
        """Runs a call in the loop and blocks until it ends. An interrupt, such as Ctrl-C, cancels the call."""
        tasks: list[asyncio.Task[Any]] = []

        async def call() -> T:
            tasks.extend(filter(None, [asyncio.current_task()]))
            return await start()

        future: concurrent.futures.Future[T] = self._submit(call)
        try:
            future.exception()
        except concurrent.futures.CancelledError:
            raise ClosedError("the client was closed during the call") from None
        except BaseException:
            with suppress(ClosedError, concurrent.futures.CancelledError):
                self._submit(lambda: _abandon(tasks[0])).result()
            raise
        return future.result()

    def _submit(self, call: Callable[[], Any]) -> "concurrent.futures.Future[Any]":
        if os.getpid() != self._pid:
            raise ClosedError("the client belongs to the parent process; create a new client after a fork")
        with self._submitting:
            if self._is_closed:
                raise ClosedError("the client is closed")
            return asyncio.run_coroutine_threadsafe(call(), self._loop)

    def close(self, client: AsyncResource) -> None:
        async def shut_down() -> None:
            await client.close()
            await cancel(asyncio.all_tasks() - {asyncio.current_task()})
            await self._loop.shutdown_asyncgens()

        if os.getpid() != self._pid:
            return
        with self._submitting:
            if self._is_closed:
                return
            future = self._submit(shut_down)
            self._is_closed = True
        try:
            future.result()
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()


async def _abandon(task: asyncio.Task[Any]) -> None:
    """Cancels a call. A lock that it has already acquired is released, because the caller never receives it."""
    task.cancel()
    with suppress(asyncio.CancelledError, Exception):
        if isinstance(result := await task, AsyncResource):
            await result.close()


class Facade(Generic[A_co]):
    """The synchronous form of an asyncio object."""

    def __init__(self, thread: LoopThread, inner: A_co) -> None:
        self._thread = thread
        self._inner = inner


class Resource(Facade[R_co]):
    """A context manager that closes itself at the end of the block."""

    def close(self) -> None:
        """Closes the object as its asyncio form does. Further calls have no effect."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        # Closing the client has already ended the object.
        with suppress(ClosedError):
            self._thread.run(lambda: self._inner.__aexit__(*exception))


def blocking(method: Callable[Concatenate[A, P], Awaitable[T]]) -> Callable[Concatenate[Facade[A], P], T]:
    @functools.wraps(method)
    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.run(lambda: method(self._inner, *args, **kwargs))

    return call


def wrapping(
    method: Callable[Concatenate[A, P], Any], facade: Callable[[LoopThread, Any], T]
) -> Callable[Concatenate[Facade[A], P], T]:
    """Like `blocking`, for a method that returns a resource or a listing, which needs a facade of its own."""

    @functools.wraps(method)
    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        result = method(self._inner, *args, **kwargs)
        return facade(self._thread, self._thread.run(lambda: result) if isinstance(result, Awaitable) else result)

    return call
