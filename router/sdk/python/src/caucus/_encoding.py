"""Converts keys and values between Python and the HTTP API."""

import base64
import functools
import json
import logging
import re
from contextlib import suppress
from typing import Any
from urllib.parse import quote

Key = str | bytes
Fields = dict[str, Any]

JSON = "application/json"
_TEXT = "text/plain"
_BYTES = "application/octet-stream"
_INTEGER = "application/vnd.caucus.integer"
_BINARY_TYPES = (bytes, bytearray, memoryview)
_PLAIN_SEGMENT = re.compile(rb"[\w-][\w.-]*")


def dump(value: object) -> bytes:
    text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    _check_names(value)
    return text.encode()


def _check_names(value: object) -> None:
    """Rejects a dict whose keys collide as JSON names, such as `1` and `"1"`. The value must have no cycle."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            pending.extend(item.values())
            for key in item:
                if not isinstance(key, str) and (name := json.dumps(key)) in item:
                    raise ValueError(f"the keys {key!r} and {name!r} of a dict are the same name in JSON")
        elif isinstance(item, (list, tuple)):
            pending.extend(item)


def present(**fields: object) -> Fields:
    """Returns the fields that are not `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def key_bytes(key: Key) -> bytes:
    return key.encode(errors="surrogateescape") if isinstance(key, str) else key


def segment(name: Key) -> str:
    """Encodes one path segment. Dot segments are escaped, because URL normalization would remove them."""
    if not name:
        raise ValueError("a key or a name must not be empty")
    encoded = quote(key_bytes(name), safe="")
    return encoded.replace(".", "%2E") if encoded in (".", "..") else encoded


def is_safe_in_path(key: Key) -> bool:
    """Whether a key survives a proxy that decodes the path, merges slashes, or resolves dot segments.

    With a decoded slash, a node of 0.6.0 would return the history of another key for a missing key that ends in `/history`.
    """
    return all(map(_PLAIN_SEGMENT.fullmatch, key_bytes(key).split(b"/"))) and not key_bytes(key).endswith(b"/history")


def key64(key: Key) -> dict[str, str]:
    return {"key64": base64.b64encode(key_bytes(key)).decode()}


def key_fields(key: Key) -> dict[str, str]:
    try:
        return {"key": key_bytes(key).decode()}
    except UnicodeDecodeError:
        return key64(key)


def read_key(fields: Fields) -> str:
    if "key64" in fields:
        return base64.b64decode(fields["key64"]).decode(errors="surrogateescape")
    return str(fields.get("key", ""))


def _essence(content_type: str) -> str:
    return content_type.partition(";")[0].strip().lower()


@functools.cache
def _warn_of_double_encoding() -> None:
    """Logs once per process."""
    logging.getLogger("caucus").warning(
        "a str with the content type %s is stored as a JSON string; pass serialized JSON as bytes, or pass the object", JSON
    )


def _check_double_encoding(value: object, content_type: str | None) -> None:
    if content_type and isinstance(value, str) and _essence(content_type) == JSON:
        # Text that does not parse is an ordinary string.
        with suppress(ValueError, RecursionError):
            json.loads(value)
            _warn_of_double_encoding()


def value_body(value: object, content_type: str | None) -> tuple[bytes, str]:
    """Returns the request body that stores a value, and its media type."""
    if isinstance(value, _BINARY_TYPES):
        return bytes(value), content_type or _BYTES
    if isinstance(value, str) and _essence(content_type or _TEXT) != JSON:
        return value.encode(), content_type or _TEXT
    _check_double_encoding(value, content_type)
    return dump(value), content_type or JSON


def value_fields(value: object, content_type: str | None = None) -> Fields:
    """Returns the fields that carry a value inside a JSON body."""
    if isinstance(value, _BINARY_TYPES):
        return present(value64=base64.b64encode(value).decode(), content_type=content_type)
    _check_double_encoding(value, content_type)
    return {"value": value, **present(content_type=content_type)}


def read_value(fields: Fields) -> Any:
    """Decodes a value by its media type. The result is `None` if the response omits the value."""
    if "value64" in fields:
        return base64.b64decode(fields["value64"])
    value = fields.get("value")
    if isinstance(value, str) and _essence(fields.get("content_type", JSON)) not in (JSON, _TEXT, _INTEGER):
        return value.encode()
    return value
