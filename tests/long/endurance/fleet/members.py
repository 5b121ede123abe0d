"""The light clients, and the samples of their state."""

import collections
import json
import threading
import time
from typing import Any

from bench.overload.fleet import Fleet
from long.endurance.fleet.cluster import ZONES, FleetCluster
from long.endurance.fleet.rules import PROTOCOLS, Hold, Loss, Sample
from suites.standby.stores import PASSWORD

USER = "fleet"
PREFIXES = ("/fleet/", "/load/", "/@zk/", "/@service/", "/@lock/", "/@config/")
# Each of these operations must complete in each protocol.
OPERATIONS = ("session", "registration", "listing", "lock", "release", "deregistration", "crash")
EVENTS = (*(f"{protocol} {operation}" for protocol in PROTOCOLS for operation in OPERATIONS),
          "etcd renewal", "etcd event", "http renewal", "http heartbeat", "http event")


def sign_in(clients: Fleet, cluster: FleetCluster) -> None:
    clients.run("secure", endpoints=cluster.endpoints, ca=str(cluster.ca), user=USER, password=PASSWORD)


class Members:
    def __init__(self, clients: Fleet, cluster: FleetCluster, count: int) -> None:
        self.clients, self.cluster, self.count = clients, cluster, count
        self.lock, self.sampled = threading.RLock(), time.monotonic()
        self.holds: list[Hold] = []
        self.losses: list[Loss] = []
        self.completed, self.errors = collections.Counter[str](), collections.Counter[str]()
        # The longest time in each phase for which the clients' process had to wait for a core.
        self.delay_s = collections.defaultdict[str, float](float)
        self.latest: dict[str, Any] = {}

    def run(self, name: str, **arguments: object) -> Any:
        with self.lock:
            return self.clients.run(name, **arguments)

    def start(self) -> None:
        with self.lock:
            sign_in(self.clients, self.cluster)
        self.clients.prefer()
        self.announce_nodes()
        self.run("start-members", clients=self.count)

    def announce_nodes(self) -> None:
        """Members that start later choose among the current nodes."""
        def endpoints(kind: str, zone: int) -> list[str]:
            return [self.cluster.listeners[kind][node - 1] for node in self.cluster.nodes_of(zone)]

        self.run("set-zones", zones=[{"clients": endpoints("client", it), "zookeeper": endpoints("zookeeper", it)}
                                     for it in range(ZONES)])

    def replace(self, share: float) -> None:
        """Starts the deployments of the next applications, which have at least this share of the members."""
        self.run("replace-members", clients=max(1, round(share * self.count)))

    def sample(self, phase: str) -> Sample:
        with self.lock:
            taken, begin, self.sampled = self.run("sample-members"), self.sampled, time.monotonic()
            self.holds += [Hold(**it) for it in taken.pop("holds")]
            self.losses += [Loss(**it, phase=phase) for it in taken["violations"]]
            self.completed.update(taken["completed"])
            self.errors.update(taken["errors"])
            self.delay_s[phase], self.latest = max(self.delay_s[phase], taken["delay_s"]), taken
            with open(self.cluster.directory.parent / "members.jsonl", "a") as file:
                print(json.dumps({"time": time.strftime("%T", time.gmtime()), "phase": phase, **taken}), file=file)
            return Sample(phase, begin, self.sampled, self.count, taken["suffering"], taken["wait_s"])

    def are_registered(self) -> bool:
        """A member that has lost its session does not count, because the loss already fails the run."""
        return bool(self.latest) and self.latest["registered"] + len(self.losses) >= self.count

    def are_current(self) -> bool:
        return self.are_registered() and not self.latest["suffering"]
