"""The proxy between one program and all nodes. It applies one fault to one message."""

import asyncio
import collections
import contextlib
import dataclasses
import functools
import json
import re
from collections.abc import Awaitable, Callable, Coroutine

from lib.pyharness.system import HOST
from suites.conformance.wire import BROKEN, Message, chunk, exchange, read_lines, read_message

REQUEST_FAULTS = ("lose-request", "delay-request", "reorder-request", "repeat-request",
                  "lose-response", "cut-response", "delay-response", "stall-response", "repeat-response")
ITEM_FAULTS = ("lose-item", "cut-item", "delay-item", "end-stream")
# A delay starts the clients' probes. A stall exceeds their timeout and the TTL.
DELAY_S = 1.5
STALL_S = 16
# A late copy of a request can wait for a lock, so it is cancelled after this time.
COPY_LIMIT_S = 2
PROBE = "probe"
SILENCE = "silence-connections"


@dataclasses.dataclass(frozen=True)
class Point:
    """The n-th request of a route, or the n-th item of that route's streams."""

    route: str
    is_item: bool
    number: int

    def __str__(self) -> str:
        return f"{'item' if self.is_item else 'request'} {self.number} of {self.route}"


def route_of(request: Message) -> str:
    """Returns the method and the path, without the names and IDs that differ between cases."""
    method, target, _ = request.line.split()
    path = target.partition("?")[0].replace("%2F", "/")
    return f"{method} {re.sub('[0-9a-f]{8,}', '*', path)}" if path.startswith("/v1/") else PROBE


class Proxy:
    def __init__(self, nodes: list[str], fault: str, target: Point | None, log: Callable[[str], None]) -> None:
        self.nodes = nodes
        self.fault = fault
        self.target = target
        self.log = log
        self.urls: list[str] = []
        self.points: list[Point] = []
        self.last_requests: dict[str, Message] = {}
        self.is_connected = True
        self.streaming = asyncio.Event()
        self.heartbeat = asyncio.Event()
        # The requests whose routes match this pattern lose the header that requests heartbeats.
        self.silent_routes: str | None = None
        self._silenced: set[asyncio.StreamWriter] = set()
        # Runs between each successful write and its response.
        self.after_write: Callable[[], Awaitable[None]] | None = None
        self._counts = collections.Counter[tuple[str, bool]]()
        self._late: list[tuple[int, Message]] = []
        self._servers: list[asyncio.Server] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._writers: list[asyncio.StreamWriter] = []

    async def start(self) -> None:
        for node in range(len(self.nodes)):
            self._servers.append(await asyncio.start_server(functools.partial(self._accept, node), HOST, 0))
            self.urls.append(f"http://{HOST}:{self._servers[-1].sockets[0].getsockname()[1]}")

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        self.disconnect()
        for outcome in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    def disconnect(self) -> None:
        """Closes all connections, and all new ones until `is_connected` is set."""
        self.is_connected = False
        for task in self._tasks:
            task.cancel()
        while self._writers:
            self._writers.pop().close()

    def silence(self) -> None:
        """Discards all further data of the open connections. A client that closes one still cancels its request."""
        self.log("proxy: the open connections are silent")
        self._silenced.update(self._writers)

    def count(self, action: str) -> int:
        """Returns the number of forwarded requests whose route ends with this action."""
        return sum(point.route.endswith(f"/{action}") and not point.is_item for point in self.points)

    async def deliver_late_requests(self) -> None:
        while self._late:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.send_copy(*self._late.pop()), COPY_LIMIT_S)

    async def send_copy(self, node: int, request: Message) -> None:
        """Sends a request whose response the program never receives."""
        async with exchange(self.nodes[node], request) as (response, reader):
            await self._observe(node, request, await self._enclosed(reader) if response.is_envelope else response)

    def spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        self._tasks.append(asyncio.create_task(work))
        return self._tasks[-1]

    def _accept(self, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self.is_connected:
            self._writers.append(writer)
            self.spawn(self._serve(node, reader, writer))
        else:
            writer.close()

    async def _serve(self, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Reads ahead, so that a client that disconnects cancels its request at the node."""
        with contextlib.suppress(*BROKEN), contextlib.closing(writer), contextlib.ExitStack() as requests:
            while True:
                request = await read_message(reader)
                if writer not in self._silenced:
                    requests.callback(self.spawn(self._respond(node, request, writer)).cancel)

    def _fault_at(self, route: str, is_item: bool) -> str | None:
        self._counts[route, is_item] += 1
        self.points.append(Point(route, is_item, self._counts[route, is_item]))
        if self.points[-1] != self.target:
            return None
        self.log(f"proxy: {self.fault} at {self.target}")
        return self.fault

    async def _observe(self, node: int, request: Message, response: Message) -> None:
        if route_of(request) != PROBE or response.status != 200:
            self.log(f"node {node + 1}: {request.line.removesuffix(' HTTP/1.1')}: {response.status} {response.body[:200]!r}")
        if self.after_write and response.status < 300 and not request.line.startswith("GET"):
            await self.after_write()

    async def _respond(self, node: int, request: Message, writer: asyncio.StreamWriter) -> None:
        try:
            await self._forward(node, request, writer)
        except BROKEN:
            if writer not in self._silenced:
                writer.close()

    async def _forward(self, node: int, request: Message, writer: asyncio.StreamWriter) -> None:
        route, other = route_of(request), (node + 1) % len(self.nodes)
        fault, copy = self._fault_at(route, False), None
        self.last_requests[route.rpartition("/")[2]] = request
        if self.silent_routes is not None and re.search(self.silent_routes, route):
            request.headers.pop("caucus-heartbeats", None)
        match fault:
            case "lose-request":
                raise ConnectionAbortedError
            case "reorder-request":
                self._late.append((node, request))
                raise ConnectionAbortedError
            case "delay-request":
                await asyncio.sleep(DELAY_S)
            case "repeat-request":
                copy = self.spawn(self.send_copy(other, request))
            case "repeat-response":
                await self.send_copy(other, request)
        async with exchange(self.nodes[node], request) as (response, reader):
            if copy:
                copy.cancel()
            if response.is_envelope:
                # The fault applies to the enclosed response, which ends the wait.
                await self._deliver(writer, response.encode())
                enclosed = await self._enclosed(reader, writer)
                await self._observe(node, request, enclosed)
                await self._deliver(writer, chunk(enclosed.body) + chunk(b""), fault)
                return
            await self._observe(node, request, response)
            await self._deliver(writer, response.encode(), fault)
            if response.is_stream:
                self.streaming.set()
                async for line in read_lines(reader):
                    self.log(f"node {node + 1}: {line[:200]!r}")
                    fault = self._fault_at(route, True) if line.strip() else None
                    await self._deliver(writer, chunk(line), fault)
                    if fault == "end-stream":
                        break
                await self._deliver(writer, chunk(b""))

    async def _enclosed(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter | None = None) -> Message:
        """Forwards the heartbeats of an envelope, and returns the rest of its body with the enclosed status."""
        rest = b""
        async for line in read_lines(reader):
            if rest or line.strip():
                rest += line
            elif writer:
                await self._deliver(writer, chunk(line))
                self.heartbeat.set()
        return Message(f"HTTP/1.1 {json.loads(rest.splitlines()[0])['status']}", {}, rest)

    async def _deliver(self, writer: asyncio.StreamWriter, data: bytes, fault: str | None = None) -> None:
        if writer not in self._silenced:
            await deliver(writer, data, fault)


async def deliver(writer: asyncio.StreamWriter, data: bytes, fault: str | None) -> None:
    match fault:
        case "lose-response" | "lose-item":
            raise ConnectionAbortedError
        case "cut-response" | "cut-item":
            writer.write(data[:-5])
            raise ConnectionAbortedError
        case "delay-response" | "delay-item":
            await asyncio.sleep(DELAY_S)
        case "stall-response":
            await asyncio.sleep(STALL_S)
    writer.write(data)
