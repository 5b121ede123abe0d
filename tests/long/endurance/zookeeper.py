"""The traffic of ZooKeeper sessions. A znode is a key and a zxid is a revision, so one checker serves both protocols."""

import contextlib
import logging
import ssl
import threading
import time
from collections.abc import Callable
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError, ConnectionLoss, KazooException, NodeExistsError, NoNodeError
from kazoo.handlers.threading import KazooTimeoutError, SequentialThreadingHandler

from long.endurance.checker import Read, Write
from long.endurance.clusters import TIMEOUT_S, Unavailable
from long.endurance.world import ZNODES, World, digest
from suites.standby.checker import require
from suites.standby.stores import PASSWORD

EPHEMERAL = "member"
SESSION_TIMEOUT_S = 10
PAUSE_S = 0.4
EVENTS = ("ephemeral znode", "znode read", "znode write", "znode watch")

logging.getLogger("kazoo").setLevel(logging.CRITICAL)


class TlsHandler(SequentialThreadingHandler):  # type: ignore[misc]
    """kazoo's own handler leaves the second message of a TLS record unread until the next ping."""

    def select(self, readers: list[object], *others: object) -> Any:
        buffered = [it for it in readers if isinstance(it, ssl.SSLSocket) and it.pending()]
        return (buffered, [], []) if buffered else super().select(readers, *others)


class Sessions:
    def __init__(self, world: World, name: str) -> None:
        self.world, self.random = world, world.random(name)
        self.client: Any = None

    def step(self) -> None:
        """Runs one session. It is not closed before its timeout, so its ephemeral znode must last that long."""
        cluster, expiry = self.world.primary, time.monotonic() + SESSION_TIMEOUT_S
        self.client = KazooClient(",".join(cluster.listeners["zookeeper"]), SESSION_TIMEOUT_S, use_ssl=True,
                                  ca=str(cluster.ca), auth_data=[("digest", f"zk:{PASSWORD}")], handler=TlsHandler())
        try:
            self.client.start(TIMEOUT_S)
            self.client.ensure_path_async("/app").get(timeout=TIMEOUT_S)
            self.create(f"{EPHEMERAL}{self.random.randrange(20):02}", expiry)
            while time.monotonic() < expiry + SESSION_TIMEOUT_S and not self.world.load_ended.wait(PAUSE_S):
                with contextlib.suppress(ConnectionLoss):
                    self.update(f"config{self.random.randrange(4)}")
        except (KazooException, KazooTimeoutError) as error:
            raise Unavailable(f"ZooKeeper: {error!r}") from error
        finally:
            time.sleep(max(0, expiry - time.monotonic()))
            # A frozen node can outlast kazoo's wait for its connection thread.
            with contextlib.suppress(KazooException):
                self.client.stop()
                self.client.close()

    def write(self, name: str, expected: int, send: Callable[[bytes], Any], expiry: float | None = None) -> None:
        key, value = ZNODES + name, self.random.randbytes(200)
        write = Write({key: digest(value)}, {key: expected}, self.world.reached["zookeeper"], expiry=expiry)
        self.world.history.append(write)
        try:
            write.revision, write.outcome = send(value).mzxid, "applied"
        except (BadVersionError, NodeExistsError):
            write.outcome = "rejected"
            return
        self.world.reach("zookeeper", write.revision)
        self.world.event("ephemeral znode" if expiry else "znode write")

    def create(self, name: str, expiry: float | None = None) -> None:
        self.write(name, 0, lambda value: self.client.create_async(
            f"/app/{name}", value, ephemeral=bool(expiry), include_data=True).get(timeout=TIMEOUT_S)[1], expiry)

    def update(self, name: str) -> None:
        """Reads a znode with a watch, and changes it unless another session was faster."""
        world, key, path = self.world, ZNODES + name, f"/app/{name}"
        floor, notified = world.reached["zookeeper"], threading.Event()
        try:
            data, stat = self.client.get_async(path, lambda _: notified.set()).get(timeout=TIMEOUT_S)
        except NoNodeError:
            world.history.append(Read(key, {}, floor, floor))
            self.create(name)
            return
        world.history.append(Read(key, {key: (digest(data), stat.mzxid)}, max(floor, stat.mzxid), floor))
        world.reach("zookeeper", stat.mzxid)
        world.event("znode read")
        self.write(name, stat.mzxid, lambda value: self.client.set_async(path, value, stat.version).get(timeout=TIMEOUT_S))
        # kazoo also notifies its watches when it loses the connection.
        require(notified.wait(4 * TIMEOUT_S), "lost-history", f"the watch on {path} missed the change after {stat.mzxid}")
        world.event("znode watch")
