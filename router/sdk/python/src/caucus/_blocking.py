"""Derives synchronous methods, with their signatures and documentation, from the asyncio implementation."""

import functools
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar, Concatenate, Self

from caucus._loop_thread import LoopThread
from caucus.errors import ClosedError
from caucus.resources import AsyncResource


class Facade[A]:
    """The synchronous form of an asyncio object."""

    def __init__(self, thread: LoopThread, inner: A) -> None:
        self._thread = thread
        self._owner = thread.owner()
        self._inner = inner

    def _bind(self) -> tuple[LoopThread, A]:
        """Returns the thread and the object that execute a call."""
        return self._thread, self._inner


class ClientPart[A](Facade[A]):
    """The operations under an attribute of the client. They remain usable in a forked child, as the client does."""

    _ATTRIBUTE: ClassVar[str]

    def _bind(self) -> tuple[LoopThread, A]:
        thread = self._thread.current(self._owner)
        return thread, getattr(thread.client, self._ATTRIBUTE)


class Resource[R: AsyncResource](Facade[R]):
    """A context manager that closes itself at the end of the block."""

    def close(self) -> None:
        """Closes the object as its asyncio form does. Further calls have no effect."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        try:
            self._thread.run(lambda: self._inner.__aexit__(*exception))
        except ClosedError:
            # Closing the client has already ended the object, and a forked child must leave its parent's object open.
            if self._thread.has_failed and exception[0] is None:
                raise


def blocking[A, **P, T](method: Callable[Concatenate[A, P], Awaitable[T]]) -> Callable[Concatenate[Facade[A], P], T]:
    @functools.wraps(method)
    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        thread, inner = self._bind()
        return thread.run(lambda: method(inner, *args, **kwargs))

    return call


def wrapping[A, **P, T](
    method: Callable[Concatenate[A, P], Any], facade: Callable[[LoopThread, Any], T]
) -> Callable[Concatenate[Facade[A], P], T]:
    """Like `blocking`, for a method that returns a resource or a listing, which needs a facade of its own."""

    @functools.wraps(method)
    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        thread, inner = self._bind()
        result = method(inner, *args, **kwargs)
        return facade(thread, thread.run(lambda: result) if isinstance(result, Awaitable) else result)

    return call
