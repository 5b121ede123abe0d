"""The background thread of a synchronous client.

Invariant: no call waits for a thread that cannot run it. The thread's end and a fork complete all pending calls, and later
calls fail immediately.
"""

import _thread
import asyncio
import atexit
import os
import sys
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from caucus._process import FORKED, pin
from caucus._threads import Completion, native, new_loop, start_native
from caucus._transport import log
from caucus.client import AsyncClient
from caucus.errors import ClosedError
from caucus.resources import AsyncResource

_running: set[LoopThread] = set()


@dataclass(eq=False)
class _Call:
    done: Completion = field(default_factory=Completion)
    task: asyncio.Task[Any] | None = None


class _Token:
    """Outlives the finalizers that can reach an owner.

    The garbage collector clears the weak references to a cycle before it runs the finalizers. The thread holds the token until
    then, so the token is not part of that garbage, and dies only when its owner is freed.
    """


@dataclass(eq=False)
class Owner:
    """Every synchronous object of a client references its owner. Without one, the thread ends after its last keepalive."""

    token: _Token = field(default_factory=_Token)


class LoopThread:
    """An asyncio client in a daemon thread, which keeps leases alive while the calling threads are busy."""

    def __init__(self, client: AsyncClient, owner: Owner) -> None:
        _check_interpreter()
        self.client = client
        self.is_closed = False
        self.has_failed = False
        self._pid = os.getpid()
        self._end_reason: str | None = None
        self._calls: set[_Call] = set()
        self._successor: LoopThread | None = None
        self._stop = asyncio.Event()
        # A signal handler can reenter this lock. gevent does not patch it, so its holder must not switch greenlets.
        self._lock = _thread.RLock()
        self._starting = native("_thread", "allocate_lock")()
        self._starting.acquire()
        self._join = start_native("caucus", self._serve)
        self._starting.acquire()
        self._check_running()
        held = [owner.token]
        self._owner = weakref.ref(owner, lambda _: held.clear())
        self._token = weakref.ref(owner.token, self._on_dropped)

    def owner(self) -> Owner:
        """Returns an object that keeps this thread running."""
        return self._owner() or Owner(self._token() or _Token())

    def _on_dropped(self, _: object) -> None:
        """Runs in any thread, possibly inside the garbage collector, so it must not block."""
        # The thread may have ended, or belong to the parent process.
        with suppress(ClosedError, RuntimeError):
            self._check_running()
            self._loop.call_soon_threadsafe(self._stop_when_idle)

    def _stop_when_idle(self, _: object = None) -> None:
        tasks = [*self.client._transport.keepalives, *(call.task for call in list(self._calls))]
        if busy := next((task for task in tasks if task and not task.done()), None):
            busy.add_done_callback(self._stop_when_idle)
        else:
            self._stop.set()

    def _serve(self) -> None:
        _running.add(self)
        self._ident = native("_thread", "get_ident")()
        reason, is_started = "the client is closed", False

        async def main() -> None:
            nonlocal is_started
            self._loop, is_started = asyncio.get_running_loop(), True
            self._starting.release()
            async with self.client:
                try:
                    await self._stop.wait()
                finally:
                    self._stop.set()

        try:
            with asyncio.Runner(loop_factory=new_loop) as runner:
                runner.run(main())
        except BaseException as error:  # noqa: BLE001 - the callers receive the error as the reason
            self.has_failed, reason = True, f"the background thread of the client failed: {error!r}"
            log.error("%s", reason)
        finally:
            self._end(reason)
            if not is_started:
                self._starting.release()

    def _end(self, reason: str) -> None:
        _running.discard(self)
        with self._lock:
            self._end_reason = reason
            calls = list(self._calls)
        for call in calls:
            call.done.set()

    def _disown(self) -> None:
        """Runs in a forked child, which has no copy of the thread, but can have copies of the greenlets that wait for it."""
        pin(self)
        self._lock = _thread.RLock()
        self._end("the client is closed" if self.is_closed else FORKED)

    def current(self, owner: Owner) -> LoopThread:
        """Returns this thread, or in a forked child its replacement, which has its own connections."""
        if os.getpid() == self._pid or self.is_closed:
            return self
        # A fork in C code runs no hooks.
        if self._end_reason is None:
            self._disown()
        with self._lock:
            if self._end_reason != FORKED:
                return self
            self._successor = self._successor or LoopThread(self.client._unconnected_copy(), owner)
        return self._successor.current(owner)

    def _check_running(self) -> None:
        _check_interpreter()
        if reason := self._end_reason or (os.getpid() != self._pid and FORKED):
            raise ClosedError(reason)

    def _check_caller(self) -> None:
        self._check_running()
        if native("_thread", "get_ident")() == self._ident:
            raise RuntimeError("a log handler, a finalizer or a `hints` function called the client from its own thread")

    def _submit(self, call: _Call, begin: Callable[[], object]) -> None:
        """Schedules `begin` in the loop. If the thread ends first, its end completes the call."""
        self._check_caller()
        with self._lock:
            self._check_running()
            self._calls.add(call)
            # A loop that has just closed rejects the callback.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(begin)

    def _wait(self, call: _Call) -> None:
        try:
            call.done.wait()
        finally:
            self._calls.discard(call)

    def _start(self, start: Callable[[], Awaitable[object]]) -> _Call:
        call = _Call()

        async def perform() -> object:
            return await start()

        def complete(task: asyncio.Task[object]) -> None:
            # The end of the thread completes the calls that it has cancelled, and gives the reason.
            if not (task.cancelled() and self._stop.is_set()):
                call.done.set()

        def begin() -> None:
            if not self._stop.is_set():
                call.task = self._loop.create_task(perform())
                call.task.add_done_callback(complete)

        self._submit(call, begin)
        return call

    def run[T](self, start: Callable[[], Awaitable[T]]) -> T:
        """Runs a call in the loop and blocks until it ends. An interrupt, such as Ctrl-C, cancels the call."""
        call = self._start(start)
        try:
            self._wait(call)
        except BaseException:
            with suppress(ClosedError):
                self._wait(self._start(lambda: _abandon(call)))
            raise
        if call.task is None or not call.task.done() or call.task.cancelled():
            raise ClosedError(self._end_reason or "the call was cancelled")
        result: T = call.task.result()
        return result

    def close(self) -> None:
        """Closes the client of this process, and waits for the end of its thread."""
        if self._successor is not None:
            self._successor.close()
        self.is_closed, call = True, _Call()
        if os.getpid() != self._pid:
            pin(self)
            self._end_reason = "the client is closed"
        with suppress(ClosedError):
            self._submit(call, self._stop.set)
            self._wait(call)
            self._join()


async def _abandon(call: _Call) -> None:
    """Cancels a call. A lock that it has already acquired is released, because the caller never receives it."""
    if call.task is not None:
        call.task.cancel()
        with suppress(asyncio.CancelledError, Exception):
            if isinstance(result := await call.task, AsyncResource):
                await result.close()


def _check_interpreter() -> None:
    if sys.is_finalizing():
        raise ClosedError("the interpreter is exiting, and has stopped the background thread of the client")


def _disown_all() -> None:
    for thread in list(_running):
        thread._disown()


def _pin_all() -> None:
    """An open client stays usable for later exit handlers and daemon threads, and aiohttp does not report it as unclosed."""
    for thread in list(_running):
        pin(thread)


atexit.register(_pin_all)
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_disown_all)
