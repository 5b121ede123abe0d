"""Operations on keys."""

from collections.abc import Iterable
from typing import Literal

from caucus import txn
from caucus._arguments import checked_methods
from caucus._encoding import Fields, Key, is_safe_in_path, key64, key_bytes, key_fields, segment
from caucus._request import Request
from caucus._transport import Api
from caucus.errors import CompactedError
from caucus.records import Record, read_record
from caucus.resources import opens
from caucus.streams import AsyncListing, AsyncStream, open_stream
from caucus.txn import Compare, Operation, TxnResult, nested, read_result
from caucus.watches import WatchEvent, WatchSource


def key_request(method: str, key: Key, if_revision: int | None = None, **query: object) -> Request:
    path = f"/v1/kv/{segment(key)}"
    is_safe = is_safe_in_path(key)
    request = Request(method, path, query) if is_safe else Request(method, "/v1/kv", query | key64(key), shown_path=path)
    # A serializable read stays at one node, whose results never go back in time.
    request.key = None if query.get("consistency") == "serializable" else key_bytes(key)
    if if_revision is not None:
        request.headers |= {"If-Match": f'"{if_revision}"'} if if_revision else {"If-None-Match": "*"}
    return request


@checked_methods
class KeyApi(Api):
    async def get(
        self, key: Key, *, revision: int | None = None, consistency: Literal["global", "serializable"] | None = None
    ) -> Record | None:
        """Returns a key's record, or `None` if the key does not exist. The read is linearizable by default."""
        found = await self._transport.find(key_request("GET", key, revision=revision, consistency=consistency))
        return None if found is None else read_record(found)

    async def put(
        self,
        key: Key,
        value: object,
        *,
        content_type: str | None = None,
        lease: str | None = None,
        if_revision: int | None = None,
    ) -> int:
        """Writes a value and returns the revision of the write. `if_revision=0` requires that the key does not exist.

        `bytes` are stored unchanged, a `str` as text, and any other value as JSON.
        """
        request = key_request("PUT", key, if_revision, lease=lease).with_value(value, content_type)
        return int((await self._transport.send(request.once()))["revision"])

    async def delete(self, key: Key, *, if_revision: int | None = None) -> bool:
        """Deletes a key and returns whether it existed."""
        done = await self._transport.find(key_request("DELETE", key, if_revision).once())
        return done is not None and done["deleted"] > 0

    async def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys with a prefix and returns their number."""
        return sum(result.deleted for result in (await self.transact(then=[txn.delete_prefix(prefix)])).results)

    async def increment(self, key: str, by: int = 1) -> int:
        """Adds to an integer value atomically and returns the new value. A missing key counts as 0."""
        path = f"/v1/kv/{segment(key)}/increment"
        if is_safe_in_path(key):
            request = Request("POST", path, json={"by": by}, key=key_bytes(key))
            return int((await self._transport.send(request.once()))["value"])
        # The route of an increment does not accept `key64`.
        body = {"then": [txn.increment(key, by).fields]}
        done = await self._transport.send(Request("POST", "/v1/txn", json=body, key=key_bytes(key), shown_path=path).once())
        return int(read_result(done, done["revision"]).results[0].records[0].value)

    def items(
        self,
        prefix: Key | None = None,
        *,
        start: Key | None = None,
        end: Key | None = None,
        revision: int | None = None,
        keys_only: bool = False,
        page_size: int = 1000,
    ) -> AsyncListing[Record]:
        """Lists the keys of a prefix or a range in order. All pages are read at one revision."""
        query = {"prefix": prefix, "start": start, "end": end, "keys_only": keys_only, "limit": page_size}
        query |= {"consistency": "global"} if revision is None else {"revision": revision}
        return AsyncListing(
            self._transport,
            Request("GET", "/v1/kv", query),
            lambda page: [read_record(item) for item in page["items"]],
            lambda page: {"cursor": page["cursor"]} if "cursor" in page else None,
        )

    async def transact(
        self, when: Iterable[Compare] = (), then: Iterable[Operation] = (), otherwise: Iterable[Operation] = ()
    ) -> TxnResult:
        """Runs `then` if all comparisons in `when` are true, and `otherwise` if not, at one revision."""
        done = await self._transport.send(Request("POST", "/v1/txn", json=nested(when, then, otherwise).fields["txn"]).once())
        return read_result(done, done["revision"])

    async def compact(self, revision: int) -> None:
        """Discards the history of all keys up to a revision."""
        try:
            await self._transport.send(Request("POST", "/v1/compact", json={"revision": revision}))
        except CompactedError as error:
            # A retry finds the compaction of an attempt whose response was lost.
            if error.outcome != "unknown":
                raise

    @opens
    async def watch(
        self,
        prefix: Key | None = None,
        *,
        key: Key | None = None,
        from_revision: int | None = None,
        initial: bool = False,
        previous: bool = False,
        keys_only: bool = False,
    ) -> AsyncStream[WatchEvent]:
        """Streams each change to a prefix or a key once and in order, starting with the next change or `from_revision`.

        `initial` delivers the current keys first. The stream raises `CompactedError` if its next revision is compacted.
        """
        if (prefix is not None and key is not None) or (initial and from_revision is not None):
            raise ValueError("a watch accepts only one of `prefix` and `key`, and only one of `initial` and `from_revision`")
        span: Fields = {"prefix": prefix} if key is None else {"start": key, "end": key_bytes(key) + b"\0"}
        if from_revision is None:
            # A fixed start revision lets the watch resume even if it is disconnected before its first event.
            query = span | {"limit": 1, "keys_only": True, "consistency": "global"}
            last = (await self._transport.send(Request("GET", "/v1/kv", query)))["revision"]
        else:
            last = max(from_revision - 1, 0)
        listing = span | {"revision": last, "keys_only": keys_only} if initial else None
        query = (span if key is None else key_fields(key)) | {"previous": previous, "keys_only": keys_only}
        return await open_stream(self._transport, WatchSource(self._transport, query, last, listing))
