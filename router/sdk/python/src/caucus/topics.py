"""Topics and their durable consumers."""

import time
from dataclasses import dataclass, field
from typing import Any, Literal

from caucus._arguments import checked_methods
from caucus._encoding import Fields, present, read_key, read_value, segment, value_fields
from caucus._request import Request
from caucus._transport import Api
from caucus.errors import ServerError
from caucus.resources import opens
from caucus.streams import AsyncStream, Source, open_stream

_FETCH_WAIT_MAX = 30.0
"""The seconds after which a fetch sends a new request. TCP keepalive does not detect a dead node behind a proxy."""

Start = int | Literal["first", "next"]


@dataclass(frozen=True)
class Message:
    offset: int
    key: str
    value: Any
    time_ms: int
    skipped: int = 0
    """The number of earlier messages that retention removed before a stream or a fetch could deliver them."""
    recreated: bool = False
    """Whether the topic was deleted since the stream's previous message. An unknown number of messages is then missing."""
    generation: int | None = field(default=None, compare=False)
    """The identity of the topic's offsets. With it, `ack`, `seek`, `read` and `subscribe` detect a recreated topic."""
    deliveries: int = field(default=0, compare=False)
    """The number of fetches that have taken the message, including this one. It is 0 unless the message comes from `fetch`."""


def _read_message(fields: Fields, skipped: int = 0, recreated: bool = False, deliveries: int = 0) -> Message:
    key, value = read_key(fields), read_value(fields)
    return Message(fields["offset"], key, value, fields["time_ms"], skipped, recreated, fields.get("generation"), deliveries)


def _read_page(page: Fields) -> list[Message]:
    skipped, times = page.get("skipped", 0), page.get("times", 0)
    return [_read_message(message, 0 if at else skipped, deliveries=times) for at, message in enumerate(page["messages"])]


def _headers(generation: int | None) -> dict[str, str]:
    return {} if generation is None else {"Caucus-Generation": str(generation)}


def _path(topic: str, consumer: str | None = None) -> str:
    return f"/v1/topics/{segment(topic)}" + ("" if consumer is None else f"/consumers/{segment(consumer)}")


class _MessageSource(Source[Message]):
    def __init__(self, request: Request) -> None:
        super().__init__(request)
        self._skipped = 0
        self._recreated = False

    def decode(self, message: Fields) -> list[Message]:
        if message.get("event") == "gone":
            first = message["first"]
            recreated = message.get("recreated", first < message["from"])
            self._skipped += first if recreated else first - message["from"]
            self._recreated |= recreated
            self._resume_at(first, message)
        if message.get("event") != "message":
            return []
        decoded = _read_message(message, self._skipped, self._recreated)
        self._skipped, self._recreated = 0, False
        self._resume_at(decoded.offset + 1, message)
        return [decoded]

    def advance(self, heartbeat: Fields) -> None:
        self._resume_at(heartbeat["id"] + 1, heartbeat)

    def _resume_at(self, offset: int, message: Fields) -> None:
        self.request.headers = _headers(message.get("generation"))
        # No ID precedes offset 0.
        self.last_id = offset - 1 if offset else None
        if "from" in self.request.query:
            self.request.query["from"] = offset


@checked_methods
class AsyncTopics(Api):
    async def publish(self, topic: str, *values: object, key: str | None = None) -> range:
        """Appends up to 1,000 messages atomically and returns their offsets."""
        body = {"messages": [value_fields(value) | present(key=key) for value in values]}
        done = await self._transport.send(Request("POST", f"{_path(topic)}/messages", json=body).once())
        return range(done["first"], done["last"] + 1)

    async def offsets(self, topic: str) -> range:
        """Returns the offsets of the retained messages."""
        found = await self._transport.send(Request("GET", _path(topic)))
        return range(found["first"], found["next"])

    async def read(
        self, topic: str, start: int | Literal["first"] = "first", *, limit: int = 100, generation: int | None = None
    ) -> list[Message]:
        """Returns one page of messages."""
        request = Request("GET", f"{_path(topic)}/messages", {"from": start, "limit": limit}, headers=_headers(generation))
        return _read_page(await self._transport.send(request))

    @opens
    async def subscribe(
        self, topic: str, start: Start = "next", *, key: str | None = None, generation: int | None = None
    ) -> AsyncStream[Message]:
        """Streams each message once and in order, starting at an offset, the oldest message or the next publication."""
        # With a fixed position, a reconnect before the first message misses nothing.
        found = await self._transport.send(Request("GET", _path(topic)))
        query = {"from": found.get(start, start) if isinstance(start, str) else start, "key": key}
        request = Request("GET", f"{_path(topic)}/subscribe", query, headers=_headers(generation or found.get("generation")))
        return await open_stream(self._transport, _MessageSource(request))

    async def _resolve(self, topic: str, start: Start) -> int | str:
        """Fixes the meaning of `next`, so that a repeated request skips no message."""
        return (await self.offsets(topic)).stop if start == "next" else start

    async def set_retention(
        self, topic: str, *, messages_max: int | None = None, bytes_max: int | None = None, age_seconds_max: int | None = None
    ) -> None:
        retention = present(messages_max=messages_max, bytes_max=bytes_max, age_seconds_max=age_seconds_max)
        await self._transport.send(Request("PUT", _path(topic), json={"retention": retention}).recorded())

    async def delete(self, topic: str) -> None:
        """Deletes a topic and its consumers."""
        await self._transport.find(Request("DELETE", _path(topic)).destructive())

    async def create_consumer(self, topic: str, consumer: str, start: Start = "first", *, shared: bool = False) -> None:
        """Creates a durable consumer. An existing consumer keeps its position and its kind."""
        body = {"from": await self._resolve(topic, start), "shared": shared}
        try:
            await self._transport.send(Request("PUT", _path(topic, consumer), json=body).recorded())
        except ServerError as error:
            if error.code != "exists":
                raise

    async def delete_consumer(self, topic: str, consumer: str) -> None:
        await self._transport.find(Request("DELETE", _path(topic, consumer)).destructive())

    @opens
    async def consume(self, topic: str, consumer: str) -> AsyncStream[Message]:
        """Streams the messages after the acknowledged offset of a consumer that is not shared."""
        request = Request("GET", f"{_path(topic, consumer)}/subscribe")
        return await open_stream(self._transport, _MessageSource(request))

    async def fetch(
        self, topic: str, consumer: str, member: str, *, count: int = 1, visible: float = 30, wait: float = 0
    ) -> list[Message]:
        """Fetches messages of a shared consumer, which redelivers them unless they are acknowledged in `visible` seconds."""
        body = {"member": member, "count": count, "visible": visible}
        path, until = f"{_path(topic, consumer)}/fetch", time.monotonic() + wait
        request = Request("POST", path, json=body, wait_until=until, attempt_wait_max=_FETCH_WAIT_MAX)
        # An idempotency key would cost two more writes. The messages of a lost response are redelivered.
        while True:
            is_last = request.remaining_wait() <= request.attempt_wait_max
            if (messages := _read_page(await self._transport.send(request))) or is_last:
                return messages

    async def ack(self, topic: str, consumer: str, offset: int, *, generation: int | None = None) -> None:
        """Acknowledges all messages up to an offset, or only that message for a shared consumer.

        A retry acknowledges the offset again, even after a concurrent `seek`. With `generation`, it spares a recreated topic.
        """
        request = Request("POST", f"{_path(topic, consumer)}/ack", json={"offset": offset}, headers=_headers(generation))
        await self._transport.send(request)

    async def seek(self, topic: str, consumer: str, offset: int, *, generation: int | None = None) -> None:
        """Moves a consumer to an offset."""
        request = Request("POST", f"{_path(topic, consumer)}/seek", json={"offset": offset}, headers=_headers(generation))
        await self._transport.send(request.destructive())
