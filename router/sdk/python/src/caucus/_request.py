"""The description of a request, independent of the endpoint that receives it."""

import time
import uuid
from dataclasses import dataclass, field
from typing import Literal, Self
from urllib.parse import quote

from caucus._encoding import JSON, Fields, dump, key_bytes, value_body

Consistency = Literal["linearizable", "serializable"]

WAIT_MAX = 3600.0
HEARTBEATS = "Caucus-Heartbeats"
_SHOWN_PATH_MAX = 500


@dataclass
class Request:
    """Every request must be safe to repeat, either by its nature or through `once` or `destructive`."""

    method: str
    path: str
    query: Fields = field(default_factory=dict)
    json: Fields | None = None
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    wait_until: float | None = None
    """The monotonic time until which the server may block. Each attempt sends its share as `wait`."""
    attempt_wait_max: float = WAIT_MAX
    """The maximum seconds for which the server may block one attempt."""
    is_queued: bool = False
    """Whether the request waits in a queue, which it leaves when its connection closes."""
    key: bytes | None = None
    """The key whose hint the request follows."""
    shown_path: str | None = None
    """The path for errors and logs, if `path` does not name the key."""
    is_destructive: bool = False
    has_replaceable_key: bool = False
    """Whether the idempotency key selects the group, so that a new key can avoid an unavailable one."""
    awaits_cluster: bool = True
    """Whether the option `wait_for_cluster` applies."""

    def __str__(self) -> str:
        path = self.shown_path or self.path
        return f"{self.method} {path[:_SHOWN_PATH_MAX]}" + ("..." if len(path) > _SHOWN_PATH_MAX else "")

    @property
    def is_write(self) -> bool:
        return self.method != "GET"

    def once(self) -> Self:
        """Adds an idempotency key, so that the cluster executes the request once however often it is sent."""
        self.headers["Idempotency-Key"] = uuid.uuid4().hex
        return self

    def recorded(self) -> Self:
        """Like `once`, for a write whose key selects the group that records its response."""
        self.has_replaceable_key = True
        return self.once()

    def destructive(self) -> Self:
        """Like `recorded`, for a write whose repetition loses messages. An unknown outcome is final if the key is ignored."""
        self.is_destructive = True
        return self.recorded()

    def with_consistency(self, consistency: Consistency | None) -> Self:
        if consistency == "serializable":
            self.query["consistency"] = consistency
        elif consistency not in (None, "linearizable"):
            raise ValueError(f"`consistency` must be 'linearizable' or 'serializable', not {consistency!r}")
        return self

    def with_value(self, value: object, content_type: str | None) -> Self:
        self.body, self.headers["Content-Type"] = value_body(value, content_type)
        return self

    def remaining_wait(self) -> float:
        return 0.0 if self.wait_until is None else max(self.wait_until - time.monotonic(), 0.0)

    def attempt_wait(self) -> float:
        """Returns the seconds for which the server may block the next attempt."""
        return min(self.remaining_wait(), self.attempt_wait_max)

    def target(self) -> str:
        """Returns the encoded path and query. Parameters that are `None` or `False` are omitted."""
        given = {name: _parameter(value) for name, value in self.query.items() if value is not None and value is not False}
        query = "&".join(f"{name}={value}" for name, value in given.items())
        return f"{self.path}?{query}" if given else self.path

    def content(self) -> tuple[bytes | None, dict[str, str]]:
        """Returns the body and the headers of the next attempt."""
        if self.json is None:
            return self.body, self.headers
        headers = self.headers | {"Content-Type": JSON}
        if self.wait_until is None:
            return dump(self.json), headers
        return dump(self.json | {"wait": round(self.attempt_wait(), 3)}), headers | {HEARTBEATS: "true"}


def _parameter(value: object) -> str:
    """Encodes a value. The commas that separate the items of a tuple stay literal."""
    if value is True:
        return "true"
    if isinstance(value, tuple):
        return ",".join(map(_parameter, value))
    return quote(key_bytes(value if isinstance(value, bytes) else str(value)), safe="")
