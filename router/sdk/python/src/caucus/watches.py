"""Watches of keys."""

from dataclasses import dataclass
from typing import Literal

from caucus._encoding import Fields, read_key
from caucus._request import Request
from caucus._transport import Transport
from caucus.records import Record, read_record
from caucus.streams import Source


@dataclass(frozen=True)
class Change:
    key: str
    record: Record | None
    """The new record, or `None` if the key was deleted."""
    previous: Record | None = None


@dataclass(frozen=True)
class WatchEvent:
    """All changes of one revision, or a page of the initial state. The last such page has the kind `synced`."""

    kind: Literal["state", "synced", "changes"]
    revision: int
    changes: tuple[Change, ...]


def _read_change(fields: Fields) -> Change:
    key = read_key(fields)
    record = None if fields.get("type") == "delete" else read_record(fields)
    return Change(key, record, read_record(fields["previous"], key) if "previous" in fields else None)


class WatchSource(Source[WatchEvent]):
    """The initial state comes from a paged listing, which can continue on another node, unlike the server's `initial`."""

    def __init__(self, transport: Transport, query: Fields, last_id: int, listing: Fields | None) -> None:
        super().__init__(Request("GET", "/v1/watch", query), last_id)
        self._transport = transport
        self._listing = listing

    async def prelude(self) -> WatchEvent | None:
        if self._listing is None:
            return None
        page = await self._transport.send(Request("GET", "/v1/kv", self._listing))
        self._listing = self._listing | {"cursor": page["cursor"]} if "cursor" in page else None
        return WatchEvent("state" if self._listing else "synced", page["revision"], tuple(map(_read_change, page["items"])))

    def decode(self, message: Fields) -> list[WatchEvent]:
        if message.get("event") != "changes":
            return []
        self.last_id = max(self.last_id or 0, message["revision"])
        return [WatchEvent("changes", message["revision"], tuple(map(_read_change, message["changes"])))]
