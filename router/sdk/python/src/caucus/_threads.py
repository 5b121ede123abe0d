"""Threads and waits that work with and without gevent.

gevent replaces threads with greenlets. The event loop still needs a native thread: asyncio allows one running loop per native
thread, and a busy greenlet must not delay keepalives. A caller, in contrast, must block only its own greenlet.
"""

import asyncio
import importlib
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast


def _gevent() -> Any:
    """Returns the module `gevent` if it has patched the standard library, and `None` otherwise."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.saved else None


def native(module: str, name: str) -> Any:
    """Returns the unpatched attribute of an imported module."""
    gevent = _gevent()
    return gevent.monkey.get_original(module, name) if gevent else getattr(sys.modules[module], name)


def start_native(name: str, function: Callable[[], None]) -> Callable[[], None]:
    """Starts a native daemon thread. Returns a function that waits for its exit, once `function` has returned."""
    if not (gevent := _gevent()):
        thread = threading.Thread(target=function, name=name, daemon=True)
        thread.start()
        return thread.join

    def run() -> None:
        try:
            function()
        finally:
            # Patched sockets create a hub in each thread, whose file descriptors would leak.
            gevent.get_hub().destroy(destroy_loop=True)

    native("_thread", "start_new_thread")(run, ())
    return lambda: None


async def run_in_thread[T](name: str, function: Callable[[], T]) -> T:
    """Runs a blocking function in a new thread, because Python shuts all thread pools down when the main thread returns."""
    loop, outcomes = asyncio.get_running_loop(), asyncio.Queue[tuple[Any, Exception | None]]()

    def run() -> None:
        outcome: tuple[Any, Exception | None]
        try:
            outcome = function(), None
        except Exception as error:  # noqa: BLE001 - the caller raises the error
            outcome = None, error
        # The loop may have closed meanwhile.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(outcomes.put_nowait, outcome)

    try:
        start_native(name, run)
    except RuntimeError:
        # The process has reached its limit on threads, or the interpreter is finalizing.
        run()
    result, failure = await outcomes.get()
    if failure is not None:
        raise failure
    return cast("T", result)


def new_loop() -> asyncio.AbstractEventLoop:
    """Returns a loop that switches no greenlet. A forked child can crash on the suspended greenlet of another thread."""
    return asyncio.SelectorEventLoop(native("selectors", "DefaultSelector")()) if _gevent() else asyncio.new_event_loop()


def deferred(name: str, callback: Callable[[], object]) -> Callable[[], object]:
    """Returns a function with which any thread starts `callback` in a new thread, or in a greenlet of the calling thread."""
    if gevent := _gevent():
        return partial(gevent.get_hub().loop.run_callback_threadsafe, gevent.spawn, callback)
    return threading.Thread(target=callback, name=name, daemon=True).start


class Completion:
    """An event that any thread sets, and for which the creating thread waits."""

    def __init__(self) -> None:
        gevent = _gevent()
        self._hub = gevent and gevent.get_hub()
        self._event = importlib.import_module("gevent.event").Event() if gevent else threading.Event()

    def set(self) -> None:
        if self._hub is None:
            self._event.set()
        else:
            self._hub.loop.run_callback_threadsafe(self._event.set)

    def wait(self) -> None:
        if self._hub is None:
            self._event.wait()
            return
        # Without an active watcher, the hub would report a deadlock.
        with self._hub.loop.async_() as watcher:
            watcher.start(lambda: None)
            try:
                self._event.wait()
            finally:
                watcher.stop()
