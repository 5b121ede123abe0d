"""Resolves host names without a thread pool, because Python shuts all pools down when the main thread returns."""

import asyncio
import socket
from collections import Counter
from contextlib import suppress
from typing import Any

from aiohttp.abc import AbstractResolver, ResolveResult

from caucus._threads import native, start_native


class Resolver(AbstractResolver):
    """Starts one thread per lookup. aiohttp caches the results, and runs at most one lookup per endpoint at a time.

    aiohttp tries the next address if a connection fails or takes 250 ms, but a frozen node accepts connections. Each new
    connection therefore starts at another address: aiohttp rotates a cached result, and this class rotates each later lookup.
    """

    def __init__(self) -> None:
        self._lookups = Counter[tuple[str, int]]()

    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> list[ResolveResult]:
        loop = asyncio.get_running_loop()
        outcome = asyncio.Queue[Any]()

        def look_up() -> None:
            try:
                found = native("socket", "getaddrinfo")(host, port, family, socket.SOCK_STREAM)
            except (OSError, UnicodeError) as error:
                found = error if isinstance(error, OSError) else OSError(0, str(error))
            # The loop may have closed during the lookup.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(outcome.put_nowait, found)

        try:
            start_native("caucus-resolver", look_up)
        except RuntimeError:
            # Python 3.12.0 to 3.12.2 start no thread after the main thread has returned.
            look_up()
        if isinstance(found := await outcome.get(), OSError):
            raise found
        first = self._lookups[host, port] % max(len(found), 1)
        self._lookups[host, port] += 1
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=_host_of(address), port=address[1], family=kind, proto=proto, flags=flags)
            for kind, _, proto, _, address in found[first:] + found[:first]
        ]

    async def close(self) -> None:
        """The resolver holds no resources."""


def _host_of(address: tuple[Any, ...]) -> str:
    """A link-local IPv6 address needs its scope."""
    return f"{address[0]}%{address[3]}" if len(address) == 4 and address[3] else str(address[0])
