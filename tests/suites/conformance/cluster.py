"""A cluster whose nodes can be isolated or frozen, and the outages that all cases of a batch share."""

import asyncio
import itertools
import pathlib
import signal
import subprocess
import sys
from collections.abc import Callable

from lib.pyharness.cluster import Cluster
from suites.conformance.rival import Rival

# The first loss outlasts the timeout of a call. The second ends while the attempts of a call are still open.
QUORUM_LOSS_S = {"lose-quorum": 12, "interrupt-quorum": 3}
OUTAGES = ("isolate-node", "freeze-node", *QUORUM_LOSS_S)
PEER_HOSTS = ("127.0.0.11", "127.0.0.12", "127.0.0.13")
START_INTERVAL_S = 0.025
# The probes of a failover begin a second after the call, which is too late for their load to slow the next starts.
FAILOVER_INTERVAL_S = 0.2


class RelayedCluster(Cluster):
    """Each node listens for peers on its own host, and advertises the relay, which has the same port."""

    def __init__(self, directory: pathlib.Path, binary: pathlib.Path) -> None:
        super().__init__("caucus", directory, binary, ["cluster.groups=2", "node.threads=1"])
        self.relay: subprocess.Popen[bytes] | None = None

    def configure(self, node: int) -> None:
        if self.relay is None:
            self.listeners["peer"] = [f"{host}:{peer.split(':')[1]}" for host, peer in zip(PEER_HOSTS, self.peers, strict=True)]
            routes = map("=".join, zip(self.peers, self.listeners["peer"], strict=True))
            self.relay = subprocess.Popen([sys.executable, "-I", str(pathlib.Path(__file__).with_name("relay.py")), *routes],
                                          stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            self.isolate()
        super().configure(node)

    def isolate(self, *hosts: str) -> None:
        assert self.relay and self.relay.stdin and self.relay.stdout
        self.relay.stdin.write(f"{' '.join(hosts)}\n".encode())
        assert self.relay.stdout.readline(), "the relay has exited"

    def stop(self) -> None:
        try:
            super().stop()
        finally:
            if self.relay:
                self.relay.communicate()


class Outage:
    """An outage starts when all cases are prepared. That of the first node lasts until no case needs it any longer."""

    def __init__(self, kind: str, log: Callable[[str], None]) -> None:
        self.kind = kind
        self.log = log
        self.started = asyncio.Event()
        self.ended = asyncio.Event()
        self._turn = asyncio.Lock()
        self._positions = itertools.count(1)

    async def enter(self, rival: Rival) -> None:
        """The cases continue in turn, because a burst would delay the proxy beyond the clients' time limits."""
        await self.started.wait()
        if self.kind in QUORUM_LOSS_S:
            # The loss has a fixed length, so the lag of the event loop must not add up over the turns.
            await asyncio.sleep(next(self._positions) * START_INTERVAL_S)
            return
        async with self._turn:
            await pace(rival, FAILOVER_INTERVAL_S)

    async def run(self, cluster: RelayedCluster, prepared: list[asyncio.Event], finished: list[asyncio.Event]) -> None:
        await asyncio.gather(*(event.wait() for event in prepared))
        try:
            if self.kind in QUORUM_LOSS_S:
                cluster.isolate(*PEER_HOSTS)
                self.started.set()
                await asyncio.sleep(len(prepared) * START_INTERVAL_S + QUORUM_LOSS_S[self.kind])
            else:
                if self.kind == "isolate-node":
                    cluster.isolate(PEER_HOSTS[0])
                else:
                    cluster.nodes[1].send_signal(signal.SIGSTOP)
                # The elections do not count against a client's time limit.
                await await_service(cluster.endpoints[1:])
                self.started.set()
                await asyncio.gather(*(event.wait() for event in finished))
        finally:
            cluster.isolate()
            cluster.nodes[1].send_signal(signal.SIGCONT)
        self.log("cluster: the fault has ended")
        await await_service(cluster.endpoints)
        self.log("cluster: all nodes serve requests")
        self.ended.set()


async def pace(rival: Rival, interval_s: float = START_INTERVAL_S) -> None:
    """Separates two starts by a write, so the cases start more slowly on a busy machine."""
    await asyncio.gather(rival.send("PUT /kv/pace 0"), asyncio.sleep(interval_s))


async def await_service(endpoints: list[str]) -> None:
    """Waits until each endpoint serves a read of all groups."""
    await asyncio.gather(*(Rival(endpoint, "").send("GET /kv?limit=1&consistency=global") for endpoint in endpoints))
