"""Objects that must be closed, and the calls that open them."""

import functools
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, Self

from caucus._blocks import Blocks
from caucus.errors import CaucusError


class AsyncResource(ABC):
    """An asynchronous context manager that closes itself at the end of the block."""

    @abstractmethod
    async def close(self) -> None:
        """Closes the object. Further calls have no effect."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await end_block(self.close(), error)


async def end_block(closing: Awaitable[None], error: object) -> None:
    try:
        await closing
    except CaucusError:
        # A failure to close must not replace the exception of the block.
        if error is None:
            raise


class Opening[R: AsyncResource]:
    """A call that opens a resource. Each `await` and each `async with` opens its own."""

    def __init__(self, start: Callable[[], Coroutine[Any, Any, R]]) -> None:
        self._start = start
        self._blocks: Blocks[R] = Blocks()

    def __await__(self) -> Generator[Any, None, R]:
        return self._start().__await__()

    async def __aenter__(self) -> R:
        resource = await self._start()
        return self._blocks.enter(await resource.__aenter__())

    async def __aexit__(self, *exception: object) -> None:
        if (resource := self._blocks.leave()) is not None:
            await resource.__aexit__(*exception)


def opens[**P, R: AsyncResource](function: Callable[P, Coroutine[Any, Any, R]]) -> Callable[P, Opening[R]]:
    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> Opening[R]:
        return Opening(lambda: function(*args, **kwargs))

    return call
