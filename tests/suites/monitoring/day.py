"""The script. Each phase acts on the cluster, and then states what the panels and the alerts must show."""

import math
from collections.abc import Callable, Iterator

from lib.pyharness.cluster import Cluster
from suites.monitoring import expected
from suites.monitoring.checks import Bounds, Checker, Expected, near
from suites.monitoring.clients import BALLAST_BYTES, GROUPS, IMPATIENT_S, PATIENT_S, RATES, Clients
from suites.monitoring.expected import DEGRADED, DOWN, DRAINED, HEALTHY, UNAVAILABLE, UP

# A copy of the ballast lasts for several scrapes, and ZooKeeper's sweep of expired znodes fails during the outage.
SETTINGS = [f"cluster.groups={len(GROUPS)}", "node.threads=1", f"balance.bytes_per_second={BALLAST_BYTES // 6}",
            f"raft.snapshot_bytes_per_second={1 << 20}", "zookeeper.expiry_interval_ms=1000"]
MOVED_VNODES = 50
SOME = (1, math.inf)
NODE_ALERTS = {"CaucusNodeDown", "CaucusClusterDegraded"}
OUTAGE_ALERTS = {"CaucusNodeDown", "CaucusClusterUnavailable", "CaucusGroupWithoutLeader", "CaucusRequestsFail",
                 "CaucusSlowRequests"}


class Day:
    def __init__(self, cluster: Cluster, clients: Clients, checker: Checker) -> None:
        self.cluster = cluster
        self.clients = clients
        self.checker = checker
        self.states = dict.fromkeys(cluster.nodes, UP)
        self.ballast_group = 3

    def run(self) -> None:
        self.begin()
        self.move()
        self.drain()
        self.lose_node()
        self.lose_quorum()
        self.recover()
        self.checker.finish()

    def steady(self, *more: Expected) -> Iterator[Expected]:
        down = list(self.states.values()).count(DOWN)
        yield from expected.health(DEGRADED if down else HEALTHY, down)
        yield from expected.load(self.clients)
        yield from expected.nodes(self.cluster, self.states)
        yield from expected.ring(self.cluster, self.ballast_group)
        yield from more

    def during(self, title: str, value: float | Bounds, combine: Callable[[list[float]], float]) -> Expected:
        """An expectation for the whole phase. The sum of a rate is the number of its events."""
        return Expected(title, value, combine=combine, since=self.checker.phase_begun)

    def kill(self, node: int) -> None:
        self.cluster.kill(node)
        self.states[node] = DOWN

    def begin(self) -> None:
        self.cluster.command("rebalance", "pause")
        self.checker.settle("known load", lambda: self.steady(
            *expected.internals(), Expected("Rebalancing paused", 1), Expected("Split directories", 0),
            Expected("History records removed", 0), *expected.no_overload()))
        self.cluster.command("rebalance", "resume")

    def move(self) -> None:
        self.cluster.compact()
        for _ in range(5):
            self.cluster.request("/v1/leases", {"ttl": 2})
        ballast = self.cluster.request(f"/v1/ring?key={self.clients.directories[3]}a")["vnode"]
        others = [it["vnode"] for it in self.cluster.request("/v1/vnodes?group=3") if it["vnode"] != ballast]
        self.ballast_group = 2
        self.cluster.command("vnode", "move", ballast, *others[:MOVED_VNODES - 1], "--to", self.ballast_group, "--wait")
        self.checker.settle("moves", lambda: self.steady(
            Expected("Rebalancing paused", 0),
            self.during("Vnodes to move", (1, MOVED_VNODES), max), self.during("Vnode moves", (1, MOVED_VNODES), max),
            self.during("Vnodes moved", near(MOVED_VNODES), sum), self.during("Bytes moved", near(BALLAST_BYTES), sum),
            self.during("Rebalancing progress", near(BALLAST_BYTES, 0.5), max),
            self.during("Rebalancing time left", (1, 60), max),
            self.during("Vnode freeze duration", (1e-6, 5), max), self.during("Ended leases", near(5), sum),
            self.during("History records removed", SOME, sum), self.during("Failed requests", 0, max)))

    def drain(self) -> None:
        """Node 3 is a member of the placement group."""
        directory = self.clients.directories[1]
        self.cluster.command("split", directory, "--at", directory + "z", "--to", 3, "--wait")
        self.cluster.command("group", "transfer-leader", 0, "--to", 3)
        self.cluster.command("node", "drain", 3, "--wait")
        self.states[3] = DRAINED
        self.checker.settle("split and drain", lambda: self.steady(
            Expected("Split directories", 1, "directories"), Expected("Split directories", 2, "ranges"),
            self.during("Replica moves", (1, len(GROUPS) + 1), max), self.during("Leader changes", SOME, sum),
            self.during("Failed requests", 0, max)))

    def lose_node(self) -> None:
        self.cluster.command("group", "transfer-leader", 1, "--to", 4)
        self.kill(4)
        self.checker.settle("lost node", lambda: self.steady(self.during("Leader changes", SOME, sum)), NODE_ALERTS)

    def outage(self) -> Iterator[Expected]:
        yield from expected.health(UNAVAILABLE, 2)
        yield Expected("Groups", 0, "Leader .*")
        yield Expected("Failed requests", (0.99, 1.01))
        yield Expected("Requests", near(RATES["put"] + RATES["get"]), "/v1/kv/{key}")
        yield Expected("Retries", SOME)
        for protocol, kinds in {"http": {"put", "get"}, "etcd": {"etcd", "txn"}, "zookeeper": {"zookeeper"}}.items():
            yield Expected("Failures by protocol", near(sum(RATES[it] for it in kinds & self.clients.active)), protocol)
        for title in expected.LATENCY_PANELS:
            yield Expected(title, (IMPATIENT_S, 2 * IMPATIENT_S), combine=max)

    def lose_quorum(self) -> None:
        """A leader survives, and the clients give up before the server's timeout."""
        self.clients.active = {"put", "get"}
        self.clients.disconnect()
        self.cluster.command("group", "transfer-leader", 1, "--to", 1)
        self.clients.timeout_s = IMPATIENT_S
        self.kill(2)
        self.checker.settle("lost quorum, HTTP clients", self.outage, OUTAGE_ALERTS, NODE_ALERTS)
        self.clients.active |= {"etcd", "txn", "zookeeper"}
        self.checker.settle("lost quorum, all protocols", self.outage, OUTAGE_ALERTS)

    def recover(self) -> None:
        self.clients.active.remove("zookeeper")
        self.clients.timeout_s = PATIENT_S
        self.cluster.restart(2, 4)
        self.states |= {2: UP, 4: UP}
        self.checker.settle("recovery", lambda: [
            *expected.health(HEALTHY, 0), *expected.successes(), *expected.nodes(self.cluster, self.states)],
            passing=OUTAGE_ALERTS)
