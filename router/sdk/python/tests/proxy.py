"""A TCP proxy that breaks the connections between a client and a node."""

import asyncio
import contextlib
import posixpath
import re
import socket
import struct
from collections import deque
from collections.abc import AsyncIterator
from typing import Literal

from cluster import HOST

Fault = Literal["drop", "swallow"] | bytes
_REQUEST_PATH = re.compile(rb"\A([A-Z]+ )(/[^ ?]*)")


def _normalized(line: re.Match[bytes]) -> bytes:
    return line[1] + posixpath.normpath(line[2].replace(b"%2F", b"/").replace(b"%2E", b"."))


class Proxy:
    """Each fault affects one response: it closes the connection, discards the response, or replaces it."""

    def __init__(self, target: str) -> None:
        self.endpoint = ""
        self.faults: deque[Fault] = deque()
        self.delay = 0.0
        """The seconds by which each response is late."""
        self.normalizes_paths = False
        """Whether the proxy decodes slashes and dots in a path, merges the slashes, and resolves the dot segments."""
        self.requests: list[bytes] = []
        """The data that clients have sent."""
        self._port = int(target.rpartition(":")[2])
        self._connections: set[asyncio.Task[None]] = set()
        self._streams: set[asyncio.StreamWriter] = set()
        """The connections that carry a stream or a blocking request."""
        self._silenced: set[asyncio.StreamWriter] = set()
        self._reset: set[asyncio.StreamWriter] = set()

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[Proxy]:
        async with await asyncio.start_server(self._accept, HOST, 0) as server:
            self.endpoint = f"{HOST}:{server.sockets[0].getsockname()[1]}"
            try:
                yield self
            finally:
                for connection in self._connections:
                    connection.cancel()
                await asyncio.gather(*self._connections, return_exceptions=True)

    def silence(self) -> None:
        """Discards the further responses on all open streams and waits, without closing their connections."""
        self._silenced |= self._streams

    def reset(self) -> None:
        """Resets the client's side of all open streams and waits. The node notices nothing, like a dead machine."""
        for client in self._streams - self._reset:
            client.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.transport.abort()
        self._reset |= self._streams

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(asyncio.create_task(self._relay(reader, writer)))

    async def _relay(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client):
            responses, server = await asyncio.open_connection(HOST, self._port)
            with contextlib.closing(server):
                await asyncio.gather(self._copy_requests(requests, server, client), self._copy_responses(responses, client))

    async def _copy_requests(
        self, reader: asyncio.StreamReader, server: asyncio.StreamWriter, client: asyncio.StreamWriter
    ) -> None:
        while data := await reader.read(1 << 16):
            self.requests.append(data)
            if b'"wait":' in data:
                self._streams.add(client)
            server.write(_REQUEST_PATH.sub(_normalized, data) if self.normalizes_paths else data)
        if client not in self._reset:
            server.close()

    async def _copy_responses(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            if self.delay:
                await asyncio.sleep(self.delay)
            fault = self.faults.popleft() if self.faults else None
            if fault == "swallow" or writer in self._silenced:
                return
            if data.startswith(b"HTTP/") and b"ndjson" in data:
                self._streams.add(writer)
            if fault is not None:
                writer.write(fault if isinstance(fault, bytes) else b"")
                break
            writer.write(data)
        writer.close()
