"""The traffic of an application that uses the recipes, with an idempotency key on each write."""

import collections
import itertools
import time
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

from long.endurance.clusters import Client, Unavailable
from long.endurance.world import World
from suites.standby.checker import require

EVENTS = ("lock", "election", "counter", "topic", "config", "service", "member", "barrier", "late retry")
PREFIXES = tuple(f"/@{kind}/" for kind in EVENTS[:-1])
TTL_S = 5
# The default window, less a margin for the duration of the retry.
RETRY_AGE_S_MAX = 3500


class Application:
    """Applications share a lock and an election. All other objects have the name of their only writer."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name, self.random, self.client = world, name, world.random(name), Client(world.primary, "app")
        actions: list[Callable[[], None]] = [
            partial(self.hold, "/v1/locks/shared", "acquire", "release"),
            partial(self.hold, "/v1/elections/shared", "campaign", "resign"),
            self.count, self.publish, self.configure, self.register, self.join, self.meet, self.retry]
        self.steps = itertools.cycle(zip(EVENTS, actions, strict=True))
        self.committed = collections.Counter[str]()
        # The time of the first attempt of each addition to the counter.
        self.additions: dict[int, float] = {}

    def step(self) -> None:
        event, action = next(self.steps)
        action()
        self.world.event(event)

    def write(self, path: str, body: object, method: str = "POST") -> Any:
        return self.client.call(path, body, method, uuid.uuid4().hex)

    def numbered(self, path: str, body: object, number: int, expected: dict[str, int]) -> None:
        """Sends the write with this number. A failed write keeps its number, so the next round retries it with the same key."""
        try:
            response = self.client.call(path, body, "POST", str(number))
            require(expected.items() <= response.items(), "wrong-state", f"write {number} to {path} returned {response}")
        except Unavailable as error:
            # The write has committed, and the result of the next one reveals a repetition.
            if "results_forgotten" not in str(error):
                raise

    def hold(self, path: str, acquire: str, release: str) -> None:
        floor = self.world.reached[path]
        held = self.write(f"{path}/{acquire}", {"ttl": TTL_S, "wait": 2 * TTL_S})
        require(held["token"] > floor, "repeated-number", f"{path} granted token {held['token']} after token {floor}")
        self.world.reach(path, held["token"])
        self.write(f"{path}/{release}", {"key": held["key"], "token": held["token"]})

    def add(self, number: int) -> None:
        self.additions.setdefault(number, time.monotonic())
        self.numbered(f"/v1/counters/{self.name}/add", {"by": 1}, number, {"value": number})

    def count(self) -> None:
        self.add(self.committed["counter"] + 1)
        self.committed["counter"] += 1

    def retry(self) -> None:
        oldest = time.monotonic() - RETRY_AGE_S_MAX
        self.add(self.random.choice([number for number, sent in self.additions.items() if sent > oldest]))

    def publish(self) -> None:
        path, offset = f"/v1/topics/{self.name}", self.committed["topic"]
        if not offset:
            self.write(path, {"retention": {"messages_max": 20}}, "PUT")
        self.numbered(f"{path}/messages", {"messages": [{"value": offset}]}, offset, {"first": offset})
        self.committed["topic"] += 1
        values = [message["value"] for message in self.client.call(f"{path}/messages?from={offset}")["messages"]]
        require(values == [offset], "wrong-state", f"{path} has the messages {values} from offset {offset}")

    def configure(self) -> None:
        path, version = f"{self.name}/setting", self.committed["config"] + 1
        self.numbered("/v1/config", {"set": [{"path": path, "value": version}]}, version, {})
        self.committed["config"] += 1
        found = self.client.call(f"/v1/config/{path}")
        require(found["version"] == found["value"] == version, "wrong-state", f"publication {version} left {found}")

    def require_listed(self, path: str, field: str, name: str, since: float) -> None:
        names = [it["id"] for it in self.client.call(path)[field]]
        require(name in names or time.monotonic() > since + TTL_S, "lost-write", f"{path} lacks {name} within its TTL")

    def register(self) -> None:
        """Each instance has a new ID and expires, as after a redeployment."""
        path, name, since = f"/v1/services/{self.name}", uuid.uuid4().hex, time.monotonic()
        self.write(f"{path}/{name}", {"address": "127.0.0.1", "port": 80, "ttl": TTL_S}, "PUT")
        self.require_listed(path, "instances", name, since)

    def join(self) -> None:
        path, name, since = f"/v1/members/{self.name}", uuid.uuid4().hex, time.monotonic()
        self.write(path, {"id": name, "ttl": TTL_S})
        self.require_listed(path, "members", name, since)

    def meet(self) -> None:
        path = f"/v1/barriers/{self.name}"
        entered = self.write(f"{path}/enter", {"parties": 1, "ttl": TTL_S, "wait": TTL_S})
        self.write(f"{path}/leave", {"key": entered["key"], "token": entered["token"], "wait": TTL_S})
