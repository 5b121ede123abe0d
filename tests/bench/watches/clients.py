"""Clients of etcd's API that watch and write the keys of one directory."""

import base64
import contextlib
import dataclasses
import itertools
import json
import random
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from bench.watch_stream import WatchStream, create_request, decode
from lib.pyharness.system import Failed

DIRECTORY = "/app/"
WATCHES_PER_STREAM = 1000
POLL_S = 0.1
READ_TIMEOUT_S = 0.5
REQUEST_TIMEOUT_S = 30
# The field numbers of `WatchResponse`, `Event` and `KeyValue`.
CREATED, CANCELED, EVENTS = 3, 4, 11
KV = 2
KEY, MOD_REVISION, VERSION, VALUE = 1, 3, 4, 5


def watched_keys(count: int) -> list[str]:
    return [f"{DIRECTORY}{number}" for number in range(count)]


def encoded(**fields: str) -> dict[str, str]:
    return {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}


def timestamped(key: str, time_s: float) -> dict[str, str]:
    """Returns a `PutRequest` whose value is the monotonic time of the write."""
    return encoded(key=key, value=repr(time_s))


def call(endpoint: str, method: str, body: object) -> Any:
    with urllib.request.urlopen(f"http://{endpoint}/v3/kv/{method}", json.dumps(body).encode(), REQUEST_TIMEOUT_S) as response:
        return json.load(response)


def stored_versions(endpoint: str) -> dict[str, int]:
    listing = call(endpoint, "range", encoded(key=DIRECTORY, range_end=f"{DIRECTORY}~"))
    return {base64.b64decode(record["key"]).decode(): int(record["version"]) for record in listing.get("kvs", [])}


@dataclasses.dataclass
class Watch:
    revision: int
    # The key's version in each received event. A correct watch receives 1, 2, 3, and so on.
    versions: list[int] = dataclasses.field(default_factory=list)


class Watchers:
    """One watch per key. After a disconnection, each watch resumes on another node from its own last event."""

    def __init__(self, endpoints: Sequence[str], keys: Sequence[str], revision: int) -> None:
        self.endpoints = endpoints
        self.watches = {key: Watch(revision) for key in keys}
        count = max(len(endpoints), -(-len(keys) // WATCHES_PER_STREAM))
        self.streams = [keys[number::count] for number in range(count)]
        self.created = [0] * count
        # The time of each event's write, and its delay.
        self.delays: list[tuple[float, float]] = []
        self.stopping = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with threads(self.follow, len(self.streams), self.stopping):
            yield

    def follow(self, number: int) -> None:
        choices, endpoint = random.Random(number), self.endpoints[number % len(self.endpoints)]
        connection_times: list[float] = []
        while not self.stopping.is_set():
            requests = (create_request(key, start_revision=self.watches[key].revision + 1) for key in self.streams[number])
            with contextlib.suppress(OSError):
                begin, stream = time.monotonic(), WatchStream(endpoint, requests, READ_TIMEOUT_S)
                connection_times.append(begin)
                with stream.socket:
                    while not self.stopping.is_set():
                        with contextlib.suppress(TimeoutError):
                            self.record(number, stream.receive(), connection_times)
            endpoint = choices.choice([other for other in self.endpoints if other != endpoint] or [endpoint])
            self.stopping.wait(POLL_S)

    def record(self, number: int, message: bytes, connection_times: list[float]) -> None:
        response = decode(message)
        if CANCELED in response:
            raise Failed(f"the server has canceled a watch: {response}")
        self.created[number] += CREATED in response
        for event in response.get(EVENTS, []):
            record = decode(decode(event)[KV][0])
            watch, written = self.watches[record[KEY][0].decode()], float(record[VALUE][0])
            watch.revision = record[MOD_REVISION][0]
            watch.versions.append(record[VERSION][0])
            # Only the first reconnection after a write restarts the delay.
            begin = next((connected for connected in connection_times if connected > written), written)
            self.delays.append((written, time.monotonic() - begin))

    def wait(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while not condition():
            if time.monotonic() > deadline or self.stopping.wait(POLL_S):
                return False
        return True

    def missing(self, stored: dict[str, int]) -> int:
        return sum(len(set(range(1, version + 1)) - set(self.watches[key].versions)) for key, version in stored.items())

    def repeated(self) -> int:
        """Counts the events that were repeated or out of order."""
        return sum(later <= earlier for watch in self.watches.values() for earlier, later in itertools.pairwise(watch.versions))


@contextlib.contextmanager
def threads(work: Callable[[int], None], count: int, stopping: threading.Event) -> Iterator[None]:
    """Runs numbered threads during a block. A failure stops all of them, and is raised at the end of the block."""
    futures = []
    with ThreadPoolExecutor(count) as pool:
        try:
            for number in range(count):
                futures.append(pool.submit(work, number))
                futures[-1].add_done_callback(lambda _: stopping.set())
            yield
        finally:
            stopping.set()
            for future in futures:
                future.result()
