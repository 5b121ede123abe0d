"""Restores the backups of a release into a new cluster."""

import json
import lzma
import pathlib

from lib.pyharness.programs import ROOT
from suites.releases.check import expect, repeat
from suites.releases.cluster import ALL_NODES, ReleaseCluster
from suites.releases.fixture import FIXTURES, Manifest

# The unit tests of the backup crate read the same chains.
CHAINS = ROOT / "deploy/caucus/backup/testdata"
KEY = "0123456789abcdef" * 4


def without_revision(fields: dict[str, object]) -> dict[str, object]:
    """A restored key has a new revision, but keeps its version and its create revision."""
    return {name: value for name, value in fields.items() if name != "revision"}


def without_cversions(responses: list[str]) -> list[str]:
    """A restore skips sequence numbers, and thereby changes this field of the stat that ends each response."""
    return [response[:-64] + response[-56:] for response in responses]


def check_backup(name: str, directory: pathlib.Path, binary: pathlib.Path) -> None:
    """The manifest has the responses of the cluster from which the chain was taken."""
    text = lzma.decompress((FIXTURES / f"{name}.json.xz").read_bytes())
    manifest: Manifest = json.loads(text, object_hook=without_revision)
    (directory / "key").write_text(KEY)
    with ReleaseCluster("restored", directory, binary, manifest["port"]) as cluster:
        cluster.command("restore", CHAINS / f"level-{manifest['level']}", "--key-file", directory / "key")
        repeat(cluster, manifest["exchanges"], ALL_NODES)
        expect(without_cversions(manifest["znodes"]), without_cversions(cluster.read_znodes()), "znodes")
        cluster.command("user", "set", "root", "--roles", "root", "--new-password", "root")
        cluster.command("auth", "enable")
        cluster.command("kv", "get", "/app/name", "--user", "ann:released")
