"""Writes the fixtures of a primary and its standby, which lacks the primary's last writes."""

import contextlib
import pathlib
import re
import select
import signal
import socket
import socketserver
import threading

from lib.pyharness.system import HOST, Failed
from suites.releases import fixture
from suites.releases.check import expect, expect_first_level
from suites.releases.cluster import ReleaseCluster
from suites.releases.standby import MISSED, await_catch_up

# No other test allocates this port.
PORT = 32_400
# The distance from a node's advertised peer port to the port on which it listens behind a relay.
RELAYED_OFFSET = 5
# A `NodeStatus` of 0.6.0, from its field `release` to its field `level`.
REPORTED_LEVEL = re.compile(rb"(\x0a\x050\.6\.0.*?\x30)\x0e", re.DOTALL)


class LevelRelay(socketserver.ThreadingTCPServer):
    """Forwards the peer connections of one node, and lowers the format level in the reports of the other nodes."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, port: int, level: int) -> None:
        super().__init__((HOST, port), socketserver.BaseRequestHandler)
        self.target = (HOST, port + RELAYED_OFFSET)
        self.level = bytes([level])

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        with contextlib.suppress(OSError), socket.create_connection(self.target) as server:
            other = {request: server, server: request}
            while data := (end := select.select(list(other), [], [])[0][0]).recv(1 << 20):
                other[end].sendall(REPORTED_LEVEL.sub(lambda report: report[1] + self.level, data))


def create_cluster(directory: pathlib.Path, binary: pathlib.Path, level: int) -> None:
    """Creates an empty cluster. A new cluster takes the lowest level that its nodes report, and keeps it for a day."""
    class RelayedCluster(ReleaseCluster):
        def settings_of(self, node: int) -> list[str]:
            return [*self.settings, "--set", f"listen.peer={HOST}:{peer_port(node) + RELAYED_OFFSET}"]

        def restart(self, *nodes: int) -> float:
            for node in nodes:
                relay = self.reservation.enter_context(LevelRelay(peer_port(node), level))
                threading.Thread(target=relay.serve_forever, daemon=True).start()
                self.reservation.callback(relay.shutdown)
            return super().restart(*nodes)

    def peer_port(node: int) -> int:
        return int(cluster.peers[node - 1].rpartition(":")[2])

    cluster = RelayedCluster("standby", directory, binary, PORT)
    with cluster:
        cluster.command("cluster", "status", "--wait")


def record_standby(name: str, directory: pathlib.Path, binary: pathlib.Path, release: str) -> None:
    """The primary continues the fixture of a release. The binary must be 0.6.0, which serves at that release's level."""
    written = fixture.unpack(release, directory / "primary")
    level = written["level"]
    create_cluster(directory, binary, level)
    with (ReleaseCluster("primary", directory, binary, written["port"]) as primary,
          ReleaseCluster("standby", directory, binary, PORT) as standby):
        expect_first_level(primary, level)
        expect_first_level(standby, level)
        standby.command("follow", "caucus", "--wait", "--from", ",".join(primary.endpoints))
        written["exchanges"] += primary.write_keyed("copied")
        for method, body in (("PUT", "first"), ("PUT", "second"), ("DELETE", None)):
            primary.call(method, "/v1/kv/%2Fetcd%2Fdeleted", body)
        await_catch_up(standby, primary)
        standby.command("follow", "verify")
        reads = ["kv?prefix=/app/", "kv?prefix=/jobs/", "kv?prefix=/pods/", "kv?prefix=/etcd/copied-", f"kv?prefix={MISSED}",
                 "kv/%2Fetcd%2Fdeleted?history", "kv/%2Fleased%2Fkey", "config/app/db/pool", "users", "roles"]
        copied = fixture.Manifest(level=level, port=PORT, exchanges=[standby.call("GET", f"/v1/{path}") for path in reads],
                                  znodes=[])
        revision = standby.get("/v1/follow")["revision"]
        standby.kill_all(signal.SIGKILL)
        written["exchanges"] += primary.write_keyed("missed")
        if primary.revision() <= revision:
            raise Failed("the standby is not behind")
        print(f"{name}: the standby is at revision {revision}, and the primary at {primary.revision()}")
        expect(level, primary.get("/v1/cluster")["level"], "the primary's level")
        primary.kill_all(signal.SIGKILL)
    fixture.pack(f"{name}-primary", primary.directory, written)
    fixture.pack(f"{name}-standby", standby.directory, copied)
