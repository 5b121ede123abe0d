"""Opens a primary and its standby, which lacks the primary's last writes."""

import pathlib

from lib.pyharness.system import await_condition
from suites.releases import fixture
from suites.releases.check import TIMEOUT_S, expect, expect_first_level, repeat
from suites.releases.cluster import ALL_NODES, ReleaseCluster
from suites.releases.fixture import LATEST

# The prefix of the keys that only the primary has.
MISSED = "/etcd/missed-"


def await_catch_up(standby: ReleaseCluster, primary: ReleaseCluster) -> None:
    revision = primary.revision()
    await_condition(f"copy of revision {revision}", lambda: standby.get("/v1/follow")["revision"] >= revision, TIMEOUT_S, 0.1)


def check_standby(name: str, directory: pathlib.Path, binary: pathlib.Path) -> None:
    """The standby starts first, so that its state cannot come from a new copy."""
    copied = fixture.unpack(f"{name}-standby", directory / "standby")
    written = fixture.unpack(f"{name}-primary", directory / "primary")
    with ReleaseCluster("standby", directory, binary, copied["port"]) as standby:
        expect_first_level(standby, LATEST)
        repeat(standby, copied["exchanges"], ALL_NODES)
        expect({"phase": "following"}, standby.get("/v1/follow"), "the standby's status")
        expect({"code": "following"}, standby.exchange("PUT", "/v1/kv/refused", "x")["response"], "a write to the standby")
        with ReleaseCluster("primary", directory, binary, written["port"]) as primary:
            expect_first_level(primary, LATEST)
            repeat(primary, written["exchanges"], ALL_NODES)
            exchanges = written["exchanges"] + primary.write_keyed("opened")
            await_catch_up(standby, primary)
            standby.command("follow", "verify")
            # A new copy would have neither the older versions nor the deleted key.
            repeat(standby, (one for one in copied["exchanges"] if one["path"].endswith("?history")), ALL_NODES)
            standby.command("follow", "promote", "--yes")
            repeat(standby, (one for one in exchanges if one["path"].startswith("/v1/kv?prefix=/etcd/")), ALL_NODES)
            standby.write_keyed("promoted")
            await_catch_up(primary, standby)
            standby.command("group", "verify")
