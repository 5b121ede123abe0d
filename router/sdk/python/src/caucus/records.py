"""The record of a key."""

from dataclasses import dataclass
from typing import Any

from caucus._encoding import Fields, key_bytes, read_key, read_value


@dataclass(frozen=True)
class Record:
    """A key with its value and metadata. Bytes of the key that are not UTF-8 appear as surrogate escapes."""

    key: str
    value: Any
    """A `str` for text, the parsed value for JSON and integers, and `bytes` for all other media types."""
    content_type: str | None
    revision: int
    create_revision: int
    version: int
    lease: str | None

    @property
    def key_bytes(self) -> bytes:
        return key_bytes(self.key)


def read_record(fields: Fields, key: str | None = None) -> Record:
    return Record(
        key=key or read_key(fields),
        value=read_value(fields),
        content_type=fields.get("content_type"),
        revision=fields["revision"],
        create_revision=fields["create_revision"],
        version=fields["version"],
        lease=fields.get("lease"),
    )
