"""Helpers for concurrent tasks."""

import asyncio
from collections.abc import Collection, Coroutine
from typing import Any


async def cancel(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancels tasks, waits for them to end, and discards their results."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def race[T](*coroutines: Coroutine[Any, Any, T]) -> T:
    """Returns the result of the first coroutine to end, and cancels the others. An earlier argument wins a tie."""
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel(tasks)
    return next(task for task in tasks if task in done).result()
