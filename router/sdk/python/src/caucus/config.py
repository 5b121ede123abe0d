"""The versioned configuration store."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from caucus._arguments import checked_methods
from caucus._encoding import JSON, Fields, present, read_value, segment, value_fields
from caucus._request import Request
from caucus._transport import Api
from caucus.resources import opens
from caucus.streams import AsyncListing, AsyncStream, Source, open_stream


@dataclass(frozen=True)
class ConfigEntry:
    """A version of a path. The entries of a history have no value."""

    path: str
    value: Any
    version: int
    deleted: bool
    author: str
    comment: str
    time_ms: int


@dataclass(frozen=True)
class ConfigUpdate:
    revision: int
    entries: tuple[ConfigEntry, ...]
    is_snapshot: bool
    """Whether the entries replace all earlier ones. A snapshot starts a watch, and recurs after a compaction."""


@dataclass(frozen=True)
class ConfigSchema:
    """A JSON Schema. Its path is `namespace/*/name` if it applies to all layers."""

    path: str
    schema: dict[str, Any] | bool
    revision: int


def _read_entry(fields: Fields) -> ConfigEntry:
    return ConfigEntry(
        path=fields["path"],
        value=read_value(fields),
        version=fields.get("version", 0),
        deleted=fields.get("deleted", False),
        author=fields.get("author", ""),
        comment=fields.get("comment", ""),
        time_ms=fields.get("time_ms", 0),
    )


def _request(method: str, path: str, **query: object) -> Request:
    return Request(method, "/v1/config/" + "/".join(part and segment(part) for part in path.split("/")), query)


class _ConfigSource(Source[ConfigUpdate]):
    def reconnected(self) -> None:
        self._snapshot: list[ConfigEntry] = []

    def decode(self, message: Fields) -> list[ConfigUpdate]:
        event = message.get("event")
        if event == "state":
            self._snapshot += map(_read_entry, message["entries"])
        if event not in ("state", "published") or message.get("more"):
            return []
        entries = tuple(self._snapshot if event == "state" else map(_read_entry, message["changes"]))
        self._snapshot, self.last_id = [], message["revision"]
        return [ConfigUpdate(message["revision"], entries, event == "state")]


@checked_methods
class AsyncConfig(Api):
    """Paths have the form `namespace/segment/…`. A write with a wrong `if_version` raises `ConditionFailedError`."""

    async def get(self, path: str, *, version: int | None = None) -> ConfigEntry | None:
        """Returns the current value or an earlier version, or `None` if it does not exist."""
        if path.endswith("/") or "/" not in path:
            raise ValueError(f"{path!r} is a prefix; use `items`")
        found = await self._transport.find(_request("GET", path, version=version))
        return None if found is None else _read_entry(found)

    async def put(
        self,
        path: str,
        value: object,
        *,
        content_type: str | None = None,
        author: str | None = None,
        comment: str | None = None,
        if_version: int | None = None,
    ) -> int:
        """Publishes a value and returns its version."""
        request = _request("PUT", path, author=author, comment=comment, if_version=if_version)
        return await self._write(request.with_value(value, content_type))

    async def delete(self, path: str, *, author: str | None = None, if_version: int | None = None) -> int:
        """Publishes the deletion of a path and returns its version."""
        return await self._write(_request("DELETE", path, author=author, if_version=if_version))

    async def rollback(self, path: str, version: int, *, author: str | None = None, if_version: int | None = None) -> int:
        """Publishes the value of an earlier version again, and returns the new version."""
        return await self._write(_request("POST", path, rollback=version, author=author, if_version=if_version))

    async def _write(self, request: Request) -> int:
        return int((await self._transport.send(request.once()))["version"])

    async def publish(
        self, values: Mapping[str, object], *, delete: Iterable[str] = (), author: str | None = None, comment: str | None = None
    ) -> dict[str, int]:
        """Sets and deletes several paths atomically, and returns the new version of each."""
        body = present(
            set=[{"path": path} | value_fields(value) for path, value in values.items()],
            delete=[{"path": path} for path in delete],
            author=author,
            comment=comment,
        )
        done = await self._transport.send(Request("POST", "/v1/config", json=body).once())
        return {entry["path"]: entry["version"] for entry in done["published"]}

    def items(self, prefix: str, *, page_size: int = 100) -> AsyncListing[ConfigEntry]:
        """Lists the current values under a path."""
        return AsyncListing(
            self._transport,
            _request("GET", prefix.removesuffix("/") + "/", limit=page_size),
            lambda page: [_read_entry(entry) for entry in page["entries"]],
            lambda page: {"after": page["entries"][-1]["path"]} if page["more"] else None,
        )

    def history(self, path: str, *, page_size: int = 100) -> AsyncListing[ConfigEntry]:
        """Lists the versions of a path, newest first."""
        return AsyncListing(
            self._transport,
            _request("GET", path, history=True, limit=page_size),
            lambda page: [_read_entry(entry | {"path": path}) for entry in page["versions"]],
            lambda page: {"before": page["versions"][-1]["version"]} if page["more"] else None,
        )

    async def effective(self, *layers: str) -> dict[str, ConfigEntry]:
        """Merges layers by the names below them. Later layers override earlier ones."""
        merged = await self._transport.send(Request("GET", "/v1/config", {"effective": layers}))
        return {entry["name"]: _read_entry(entry) for entry in merged["entries"]}

    async def get_schema(self, path: str) -> ConfigSchema | None:
        """Returns the schema of a path, or else the schema of its name in all layers, or `None`."""
        if path.endswith("/") or "/" not in path:
            raise ValueError(f"{path!r} is a prefix; use `schemas`")
        found = await self._transport.find(_request("GET", path, schema=True))
        return None if found is None else ConfigSchema(found["path"], found["schema"], found["revision"])

    async def set_schema(self, path: str, schema: dict[str, Any] | bool, *, force: bool = False) -> int:
        """Sets a JSON Schema and returns its revision. The current values must match it, unless `force` is set."""
        request = _request("PUT", path, schema=True, force=force).with_value(schema, JSON).recorded()
        return int((await self._transport.send(request))["revision"])

    async def delete_schema(self, path: str) -> None:
        """Deletes a schema if it exists."""
        await self._transport.send(_request("DELETE", path, schema=True).recorded())

    def schemas(self, prefix: str, *, page_size: int = 100) -> AsyncListing[str]:
        """Lists the paths of the schemas under a path."""
        return AsyncListing(
            self._transport,
            _request("GET", prefix.removesuffix("/") + "/", schema=True, limit=page_size),
            lambda page: [entry["path"] for entry in page["schemas"]],
            lambda page: {"after": page["schemas"][-1]["path"]} if page["more"] else None,
        )

    async def validate(self, path: str, value: object, *, content_type: str | None = None) -> None:
        """Raises `SchemaViolationError` if a value violates a schema of the path. The value is not published."""
        await self._transport.send(_request("PUT", path, validate=True).with_value(value, content_type))

    @opens
    async def watch(self, path: str) -> AsyncStream[ConfigUpdate]:
        """Streams a snapshot of a path, or of a prefix that ends with `/`, and then each publication."""
        return await open_stream(self._transport, _ConfigSource(_request("GET", path, watch=True)))
