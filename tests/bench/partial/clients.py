"""Clients of etcd's JSON gateway. They send at a fixed rate, so one request that hangs does not count as an outage."""

import asyncio
import base64
import collections
import contextlib
import itertools
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

from bench.partial.systems import CLIENT_PORT, NODES, IsolatedSystem

REQUEST_TIMEOUT_S = 6
TTL_S = 10
LEASES_PER_NODE = 4
FAILURES = (OSError, EOFError, ValueError, LookupError)
# A kind of request, the node that receives it, and its directory or lease.
Stream = tuple[str, int, str]
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


async def exchange(connection: Connection, path: str, body: object) -> AsyncIterator[bytes]:
    """Sends a POST, or a GET without a body, and yields the parts of a successful response."""
    reader, writer = connection
    data = b"" if body is None else json.dumps(body).encode()
    method = "POST" if data else "GET"
    writer.write(f"{method} {path} HTTP/1.1\r\nhost: node\r\ncontent-length: {len(data)}\r\n\r\n".encode() + data)
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    if head.split()[1] != b"200":
        raise ValueError(head)
    if b"content-length:" in head:
        yield await reader.readexactly(int(head.split(b"content-length:")[1].split()[0]))
        return
    while size := int(await reader.readline(), 16):
        yield (await reader.readexactly(size + 2))[:-2]
    await reader.readline()


class Traffic:
    """Puts, gets, transactions, keepalives and a watch through every node, and the times of their successes."""

    def __init__(self, system: IsolatedSystem, interval_s: float) -> None:
        self.system, self.interval_s, self.directories = system, interval_s, system.directories()
        self.successes: dict[Stream, list[float]] = {}
        self.lost_leases: set[tuple[int, str]] = set()
        self.idle: dict[int, list[Connection]] = collections.defaultdict(list)
        self.tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def connect(self, node: int) -> Connection:
        return await asyncio.open_connection(self.system.network.address(node), CLIENT_PORT)

    async def call(self, node: int, path: str, body: object = None) -> Any:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            connection = self.idle[node].pop() if self.idle[node] else await self.connect(node)
            with contextlib.ExitStack() as on_failure:
                on_failure.callback(connection[1].close)
                response = json.loads(b"".join([part async for part in exchange(connection, path, body)]))
                on_failure.pop_all()
        self.idle[node].append(connection)
        return response

    def repeat(self, stream: Stream, request: Callable[[int], Awaitable[object]], slowdown: int = 1) -> None:
        times = self.successes[stream] = []

        async def once(number: int) -> None:
            with contextlib.suppress(*FAILURES):
                await request(number)
                times.append(time.monotonic())

        async def forever() -> None:
            # The streams take turns, so that their requests do not arrive in bursts.
            await asyncio.sleep(self.interval_s * (offset % 20) / 20)
            for number in itertools.count():
                self.spawn(once(number))
                await asyncio.sleep(slowdown * self.interval_s)

        offset = len(self.successes)
        self.spawn(forever())

    async def start(self) -> None:
        """Returns once every stream has had a success."""
        for node in NODES:
            for directory in self.directories:
                self.start_keys(node, directory)
            self.start_transactions(node)
            for _ in range(LEASES_PER_NODE):
                self.start_keepalives(node, (await self.call(node, "/v3/lease/grant", {"TTL": TTL_S}))["ID"])
            self.spawn(self.watch(node))
        async with asyncio.timeout(60):
            while not all(self.successes.values()):
                await asyncio.sleep(0.1)

    def start_keys(self, node: int, directory: str) -> None:
        key = {"key": encoded(f"{directory}{node}")}
        self.repeat(("put", node, directory), lambda _: self.call(node, "/v3/kv/put", key))
        self.repeat(("get", node, directory), lambda _: self.call(node, "/v3/kv/range", key), 2)
        self.successes["watch", node, directory] = []

    def start_transactions(self, node: int) -> None:
        def puts(number: int) -> list[object]:
            # A subdirectory would have another routing key, and could miss the failed group.
            return [{"request_put": {"key": encoded(f"{directory}txn-{node}-{number}")}} for directory in self.directories]

        self.repeat(("txn", node, ""), lambda number: self.call(node, "/v3/kv/txn", {"success": puts(number)}), 2)

    def start_keepalives(self, node: int, lease: str) -> None:
        async def renew(_: int) -> None:
            if int((await self.call(node, "/v3/lease/keepalive", {"ID": lease}))["result"].get("TTL", 0)) <= 0:
                self.lost_leases.add((node, lease))

        self.repeat(("keepalive", node, lease), renew, 3)

    async def watch(self, node: int) -> None:
        """Watches all directories in one range, and therefore in the order of their revisions."""
        request = {"create_request": {"key": encoded("/partial-"), "range_end": encoded("/partial.")}}
        while True:
            with contextlib.suppress(*FAILURES), contextlib.closing((connection := await self.connect(node))[1]):
                rest = b""
                async for part in exchange(connection, "/v3/watch", request):
                    *lines, rest = (rest + part).split(b"\n")
                    for event in (event for line in lines for event in json.loads(line)["result"].get("events", [])):
                        directory = "/".join(base64.b64decode(event["kv"]["key"]).decode().split("/")[:2]) + "/"
                        self.successes["watch", node, directory].append(time.monotonic())
            await asyncio.sleep(self.interval_s)

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        for _, writer in itertools.chain(*self.idle.values()):
            writer.close()

    def outages_s(self, nodes: list[int], begin: float, end: float) -> dict[str, float]:
        """Returns the longest time without a success between `begin` and `end`, by kind of request."""
        longest: dict[str, float] = {}
        for (kind, node, _), times in self.successes.items():
            if node in nodes:
                marks = [begin, *(at for at in times if begin < at < end), end]
                longest[kind] = max(longest.get(kind, 0), *(later - earlier for earlier, later in itertools.pairwise(marks)))
        return longest
