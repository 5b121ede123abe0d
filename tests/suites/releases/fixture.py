"""A fixture is an archive with the data directories of three nodes, and with the responses that their release gave."""

import json
import lzma
import pathlib
import subprocess
from typing import Any, TypedDict

from lib.pyharness.system import NODES

FIXTURES = pathlib.Path(__file__).resolve().parent / "fixtures"
SUFFIX = ".tar.xz"
MANIFEST = "manifest.json"


class Exchange(TypedDict):
    """An HTTP request that can be repeated: a read, or a write with an idempotency key."""

    method: str
    path: str
    body: Any
    idempotency_key: str
    status: int
    response: Any


class Manifest(TypedDict):
    level: int
    # The client port of node 1.
    port: int
    exchanges: list[Exchange]
    # The results of `ReleaseCluster.read_znodes`. The first release has neither znodes nor users.
    znodes: list[str]


def releases() -> list[str]:
    return sorted(path.name.removesuffix(SUFFIX) for path in FIXTURES.glob(f"*{SUFFIX}"))


def pack(release: str, directory: pathlib.Path, manifest: Manifest) -> None:
    """Omits RocksDB's diagnostic logs, which contain absolute paths."""
    (directory / MANIFEST).write_text(json.dumps(manifest, indent=1))
    subprocess.run(["tar", "--create", "--xz", "--file", FIXTURES / f"{release}{SUFFIX}", "--exclude=LOG*", "--sort=name",
                    "--owner=0", "--group=0", "--numeric-owner", "--mtime=2000-01-01", MANIFEST,
                    *(f"n{node}" for node in range(1, NODES + 1))], cwd=directory, check=True)


def unpack(release: str, directory: pathlib.Path) -> Manifest:
    directory.mkdir()
    # Python decompresses the archive, so that the test does not require the `xz` program.
    archive = lzma.decompress((FIXTURES / f"{release}{SUFFIX}").read_bytes())
    subprocess.run(["tar", "--extract", "--file=-"], input=archive, cwd=directory, check=True)
    manifest: Manifest = json.loads((directory / MANIFEST).read_text())
    return manifest
