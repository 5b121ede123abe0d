"""A fixture is an archive with the data directories of three nodes, and with the responses that their release gave."""

import json
import lzma
import pathlib
import re
import subprocess
from typing import Any, NotRequired, TypedDict

from lib.pyharness.system import NODES

FIXTURES = pathlib.Path(__file__).resolve().parent / "fixtures"
SUFFIX = ".tar.xz"
MANIFEST = "manifest.json"
# `FormatLevel::FLOOR` and `FormatLevel::LATEST` of the binary under test.
FLOOR = 14
LATEST = 15


class Exchange(TypedDict):
    """An HTTP request that can be repeated: a read, or a write with an idempotency key."""

    method: str
    path: str
    body: Any
    idempotency_key: str
    status: int
    response: Any


class Transaction(TypedDict):
    """A transaction that increments absent keys in several groups."""

    idempotency_key: str
    keys: list[str]
    # The transaction is in doubt if its client has received no revision.
    revision: int | None


class Move(TypedDict):
    vnodes: list[int]
    to: int


class Crash(TypedDict):
    """The work that was running when the nodes were killed."""

    transactions: list[Transaction]
    moves: list[Move]


class Manifest(TypedDict):
    level: int
    # The client port of node 1.
    port: int
    exchanges: list[Exchange]
    # The results of `ReleaseCluster.read_znodes`. The first release has neither znodes nor users.
    znodes: list[str]
    crash: NotRequired[Crash]


def releases() -> list[str]:
    return sorted(path.name.removesuffix(SUFFIX) for path in FIXTURES.glob(f"*{SUFFIX}"))


def exists(name: str) -> bool:
    """A fixture of two clusters has two archives, whose names extend its own."""
    return any(FIXTURES.glob(f"{name}{SUFFIX}")) or any(FIXTURES.glob(f"{name}-primary{SUFFIX}"))


def pack(name: str, directory: pathlib.Path, manifest: Manifest) -> None:
    """Omits RocksDB's diagnostic logs, which contain absolute paths."""
    archive = FIXTURES / f"{name}{SUFFIX}"
    archive.parent.mkdir(exist_ok=True)
    (directory / MANIFEST).write_text(json.dumps(manifest, indent=1))
    subprocess.run(["tar", "--create", "--xz", "--file", archive, "--exclude=LOG*", "--sort=name",
                    "--owner=0", "--group=0", "--numeric-owner", "--mtime=2000-01-01", MANIFEST,
                    *(f"n{node}" for node in range(1, NODES + 1))], cwd=directory, check=True)


def unpack(name: str, directory: pathlib.Path) -> Manifest:
    directory.mkdir(parents=True)
    # Python decompresses the archive, so that the test does not require the `xz` program.
    archive = lzma.decompress((FIXTURES / f"{name}{SUFFIX}").read_bytes())
    subprocess.run(["tar", "--extract", "--file=-"], input=archive, cwd=directory, check=True)
    manifest: Manifest = json.loads((directory / MANIFEST).read_text())
    for exchange in manifest["exchanges"]:
        # Releases up to 0.6.0 also served the history of a key under this path.
        exchange["path"] = re.sub(r"^(/v1/kv/.+)/history$", r"\1?history", exchange["path"])
    return manifest
