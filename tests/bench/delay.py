"""A TCP proxy that adds a fixed delay to the links between nodes."""

import asyncio
import contextlib
import threading
from typing import Self

from lib.pyharness.system import HOST


class DelayedLinks:
    """Forwards connections to the nodes' peer addresses, and delays the data of each direction by half a round trip."""

    def __init__(self, round_trip_ms: float) -> None:
        self.one_way_s = round_trip_ms / 2000
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.servers: list[asyncio.Server] = []

    def proxy(self, address: str) -> str:
        """Returns the address through which other nodes reach a node that listens on `address`."""
        if not self.one_way_s:
            return address
        port = int(address.rsplit(":", 1)[1])
        listening = asyncio.start_server(lambda reader, writer: self.connect(port, reader, writer), HOST, 0)
        self.servers.append(asyncio.run_coroutine_threadsafe(listening, self.loop).result())
        return f"{HOST}:{self.servers[-1].sockets[0].getsockname()[1]}"

    async def connect(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            node_reader, node_writer = await asyncio.open_connection(HOST, port)
            await asyncio.gather(self.forward(reader, node_writer), self.forward(node_reader, writer))

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                self.loop.call_later(self.one_way_s, deliver, data)
            await asyncio.sleep(2 * self.one_way_s)

    async def close(self) -> None:
        for server in self.servers:
            server.close()
        connections = asyncio.all_tasks() - {asyncio.current_task()}
        for connection in connections:
            connection.cancel()
        await asyncio.gather(*connections, return_exceptions=True)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.run_coroutine_threadsafe(self.close(), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()
