"""A known load on node 1. Each request has its own thread, so the rates do not depend on the latency."""

import base64
import contextlib
import itertools
import json
import random
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable

from lib.pyharness.cluster import Cluster
from lib.pyharness.system import REQUEST_ERRORS, Failed
from upgrade.znodes import GET_DATA, Session

GROUPS = (1, 2, 3)
# Requests per second.
RATES = {"put": 6, "get": 4, "txn": 1, "etcd": 4, "zookeeper": 2, "keepalive": 2, "lock": 1, "abandoned lock": 1}
WATCHES = 4
LOCK_WAIT_S = 3
PATIENT_S, IMPATIENT_S = 30.0, 1.5
BALLAST_BYTES = 2_000_000


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Clients:
    """HTTP uses group 1, and etcd's puts use group 2. A transaction writes one key in each of them."""

    def __init__(self, cluster: Cluster, stack: contextlib.ExitStack) -> None:
        self.cluster = cluster
        self.url = f"http://{cluster.endpoints[0]}"
        self.timeout_s = PATIENT_S
        self.active = set(RATES)
        self.directories = {group: self.directory_in(group) for group in GROUPS}
        for number in range(40):
            self.send("PUT", f"/v1/kv/{self.directories[3]}{number}", random.Random(number).randbytes(BALLAST_BYTES // 40))
        self.lease = cluster.request("/v1/leases", {"ttl": 3600})["lease"]
        cluster.request("/v1/locks/held/acquire", {"lease": self.lease})
        # Each waiter needs its own lease. Reusing them keeps the number of leases constant.
        waiters = [cluster.request("/v1/leases", {"ttl": 3600})["lease"] for _ in range(20)]
        self.waiters = itertools.cycle(waiters)
        # The ZooKeeper session is a lease too.
        self.leases = len(waiters) + 2
        for number in range(WATCHES):
            stack.enter_context(urllib.request.urlopen(f"{self.url}/v1/watch?prefix=/watched/{number}/", timeout=PATIENT_S))
        self.connection = stack.enter_context(contextlib.ExitStack())
        self.session: Session | None = Session(cluster.listeners["zookeeper"][0], self.connection)
        self.session.create(b"/znode")
        self.session_lock = threading.Lock()
        self.stopped = threading.Event()
        stack.callback(self.stopped.set)
        for kind, request in self.requests().items():
            threading.Thread(target=self.pace, args=(kind, request), daemon=True).start()

    def directory_in(self, group: int) -> str:
        names = (f"/load-{number}/" for number in itertools.count())
        return next(name for name in names if self.cluster.request(f"/v1/ring?key={name}a")["group"] == group)

    def requests(self) -> dict[str, Callable[[], None]]:
        first, second = self.directories[1], self.directories[2]
        txn = {"success": [{"request_put": {"key": encoded(it + "txn"), "value": "MQ=="}} for it in (first, second)]}
        etcd_puts = itertools.cycle((self.put_by_grpc, self.put_by_gateway))
        return {
            "put": lambda: self.send("PUT", f"/v1/kv/{first}key", b"1"),
            "get": lambda: self.send("GET", f"/v1/kv/{first}key"),
            "txn": lambda: self.post("/v3/kv/txn", txn),
            "etcd": lambda: next(etcd_puts)(second + "key"),
            "zookeeper": self.read_znode,
            "keepalive": lambda: self.post(f"/v1/leases/{self.lease}/keepalive", {}),
            "lock": lambda: self.wait_for_lock(PATIENT_S),
            "abandoned lock": lambda: self.wait_for_lock(IMPATIENT_S),
        }

    def pace(self, kind: str, request: Callable[[], None]) -> None:
        def attempt() -> None:
            with contextlib.suppress(Failed, *REQUEST_ERRORS):
                request()

        for due in itertools.count(time.monotonic(), 1 / RATES[kind]):
            if self.stopped.wait(due - time.monotonic()):
                return
            if kind in self.active:
                threading.Thread(target=attempt, daemon=True).start()

    def send(self, method: str, path: str, body: bytes | None = None, timeout_s: float = 0) -> None:
        request = urllib.request.Request(self.url + path, body, method=method)
        with urllib.request.urlopen(request, timeout=timeout_s or self.timeout_s) as response:
            response.read()

    def post(self, path: str, body: object, timeout_s: float = 0) -> None:
        self.send("POST", path, json.dumps(body).encode(), timeout_s)

    def put_by_gateway(self, key: str) -> None:
        self.post("/v3/kv/put", {"key": encoded(key), "value": "MQ=="})

    def put_by_grpc(self, key: str) -> None:
        command = ["etcdctl", f"--endpoints={self.url}", f"--command-timeout={self.timeout_s}s", "put", key, "1"]
        subprocess.run(command, capture_output=True, check=False)

    def wait_for_lock(self, timeout_s: float) -> None:
        self.post("/v1/locks/held/acquire", {"lease": next(self.waiters), "wait": LOCK_WAIT_S}, timeout_s)

    def read_znode(self) -> None:
        """Reads and watches the znode. After `disconnect`, each call only attempts a handshake."""
        with self.session_lock:
            if self.session:
                self.session.call(GET_DATA, b"/znode", b"\1")
                return
        with contextlib.ExitStack() as stack:
            Session(self.cluster.listeners["zookeeper"][0], stack)

    def disconnect(self) -> None:
        """Closes the connection of the ZooKeeper session."""
        with self.session_lock:
            self.session = None
            self.connection.close()
