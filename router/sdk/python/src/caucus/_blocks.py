"""The open `with` blocks of an object that several threads, greenlets or tasks can enter."""

from contextvars import ContextVar


class _Block:
    is_open = True


_entered: ContextVar[tuple[_Block, ...]] = ContextVar("caucus_blocks", default=())


class Blocks[T]:
    """Pairs each exit with the resource of its own entry. A task sees the blocks in which it was created."""

    def __init__(self) -> None:
        self._open: dict[_Block, T] = {}

    def enter(self, resource: T) -> T:
        block = _Block()
        self._open[block] = resource
        _entered.set((*(outer for outer in _entered.get() if outer.is_open), block))
        return resource

    def current(self) -> T | None:
        """Returns the resource of the caller's outermost block, which a nested block therefore does not replace."""
        return next(filter(None, map(self._open.get, _entered.get())), None)

    def leave(self) -> T | None:
        """Ends the caller's innermost block. A caller without one, such as a framework's cleanup task, ends the oldest."""
        for block in (*reversed(_entered.get()), *self._open.copy()):
            if (resource := self._open.pop(block, None)) is not None:
                block.is_open = False
                return resource
        return None
