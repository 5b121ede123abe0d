"""The versioned configuration store."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from caucus._arguments import checked_methods
from caucus._encoding import JSON, Fields, present, value_fields
from caucus._http import Response
from caucus._local_copy import LocalCopy
from caucus._options import FilePath
from caucus._request import Consistency, Request
from caucus._transport import Api, unless_absent
from caucus.config_entries import ConfigEntry, ConfigSource, ConfigUpdate, path_request, read_entry
from caucus.live_config import AsyncLiveConfig
from caucus.resources import opens
from caucus.streams import AsyncListing, AsyncStream, open_stream


@dataclass(frozen=True)
class ConfigSchema:
    """A JSON Schema. Its path is `namespace/*/name` if it applies to all layers."""

    path: str
    schema: dict[str, Any] | bool
    revision: int


@dataclass(frozen=True)
class SyntaxProblem:
    """The first syntax error of a file. `format` is `json`, `yaml`, `toml`, `properties` or `env`."""

    format: str
    line: int
    message: str


def _value_request(path: str, consistency: Consistency | None, **query: object) -> Request:
    if path.endswith("/") or "/" not in path:
        raise ValueError(f"{path!r} is a prefix; use `items`")
    return path_request("GET", path, **query).with_consistency(consistency)


@checked_methods
class AsyncConfig(Api):
    """Paths have the form `namespace/segment/…`. A write with a wrong `if_version` raises `ConditionFailedError`.

    A read with `consistency="serializable"` needs no quorum, and can be stale.
    """

    async def get(self, path: str, *, version: int | None = None, consistency: Consistency | None = None) -> ConfigEntry | None:
        """Returns the current value or an earlier version, or `None` if it does not exist."""
        found = await self._transport.find(_value_request(path, consistency, version=version))
        return None if found is None else read_entry(found)

    async def get_raw(self, path: str, *, version: int | None = None, consistency: Consistency | None = None) -> bytes | None:
        """Returns the stored bytes of the current value or of an earlier version, or `None` if no such value exists."""
        request = _value_request(path, consistency, version=version, raw=True)
        return await unless_absent(self._transport.receive(request, Response.read))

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
        request = path_request("PUT", path, author=author, comment=comment, if_version=if_version)
        return await self._write(request.with_value(value, content_type))

    async def delete(self, path: str, *, author: str | None = None, if_version: int | None = None) -> int:
        """Publishes the deletion of a path and returns its version."""
        return await self._write(path_request("DELETE", path, author=author, if_version=if_version))

    async def rollback(self, path: str, version: int, *, author: str | None = None, if_version: int | None = None) -> int:
        """Publishes the value of an earlier version again, and returns the new version."""
        return await self._write(path_request("POST", path, rollback=version, author=author, if_version=if_version))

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

    def items(self, prefix: str, *, page_size: int = 100, consistency: Consistency | None = None) -> AsyncListing[ConfigEntry]:
        """Lists the current values under a path."""
        request = path_request("GET", prefix.removesuffix("/") + "/", limit=page_size).with_consistency(consistency)

        def continuation(page: Fields) -> Fields | None:
            # After a failover, a serializable page could otherwise be older than the previous one.
            revision = page.get("revision") if consistency == "serializable" else None
            return {"after": page["entries"][-1]["path"], "revision": revision} if page["more"] else None

        return AsyncListing(self._transport, request, lambda page: list(map(read_entry, page["entries"])), continuation)

    def history(self, path: str, *, page_size: int = 100, consistency: Consistency | None = None) -> AsyncListing[ConfigEntry]:
        """Lists the versions of a path, newest first."""
        return AsyncListing(
            self._transport,
            path_request("GET", path, history=True, limit=page_size).with_consistency(consistency),
            lambda page: [read_entry(entry | {"path": path}) for entry in page["versions"]],
            lambda page: {"before": page["versions"][-1]["version"]} if page["more"] else None,
        )

    async def effective(self, *layers: str, consistency: Consistency | None = None) -> dict[str, ConfigEntry]:
        """Merges layers by the names below them. Later layers override earlier ones."""
        merged = await self._transport.send(Request("GET", "/v1/config", {"effective": layers}).with_consistency(consistency))
        return {entry["name"]: read_entry(entry) for entry in merged["entries"]}

    async def get_schema(self, path: str) -> ConfigSchema | None:
        """Returns the schema of a path, or else the schema of its name in all layers, or `None`."""
        if path.endswith("/") or "/" not in path:
            raise ValueError(f"{path!r} is a prefix; use `schemas`")
        found = await self._transport.find(path_request("GET", path, schema=True))
        return None if found is None else ConfigSchema(found["path"], found["schema"], found["revision"])

    async def set_schema(self, path: str, schema: dict[str, Any] | bool, *, force: bool = False) -> int:
        """Sets a JSON Schema and returns its revision. The current values must match it, unless `force` is set."""
        request = path_request("PUT", path, schema=True, force=force).with_value(schema, JSON).recorded()
        return int((await self._transport.send(request))["revision"])

    async def delete_schema(self, path: str) -> None:
        """Deletes a schema if it exists."""
        await self._transport.send(path_request("DELETE", path, schema=True).recorded())

    def schemas(self, prefix: str, *, page_size: int = 100) -> AsyncListing[str]:
        """Lists the paths of the schemas under a path."""
        return AsyncListing(
            self._transport,
            path_request("GET", prefix.removesuffix("/") + "/", schema=True, limit=page_size),
            lambda page: [entry["path"] for entry in page["schemas"]],
            lambda page: {"after": page["schemas"][-1]["path"]} if page["more"] else None,
        )

    async def validate(self, path: str, value: object, *, content_type: str | None = None) -> SyntaxProblem | None:
        """Checks a value without publishing it, and returns the syntax error of a malformed file.

        The call raises `SchemaViolationError` if the value violates a schema of the path.
        """
        done = await self._transport.send(path_request("PUT", path, validate=True).with_value(value, content_type))
        found = done.get("syntax")
        return None if found is None else SyntaxProblem(found["format"], found["line"], found["message"])

    @opens
    async def watch(self, path: str, *, consistency: Consistency | None = None) -> AsyncStream[ConfigUpdate]:
        """Streams a snapshot of a path, or of a prefix that ends with `/`, and then each publication."""
        return await open_stream(
            self._transport, ConfigSource(path_request("GET", path, watch=True).with_consistency(consistency))
        )

    @opens
    async def watch_effective(
        self, *layers: str, local_copy: FilePath | None = None, require_current: bool = False
    ) -> AsyncLiveConfig:
        """Keeps the merged layers current in memory, and also in the private file `local_copy`.

        During an outage, the view starts from a serializable read or from that file, unless `require_current` is set.
        """
        if not layers:
            raise ValueError("at least one layer is required")
        layers = tuple(layer.removesuffix("/") for layer in layers)
        copy = None if local_copy is None else LocalCopy(local_copy, layers)
        return await AsyncLiveConfig(self._transport, layers, copy)._open(require_current)
