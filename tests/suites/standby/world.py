"""The state of one seed, its faults, and the checks that follow each operation."""

import collections
import contextlib
import dataclasses
import pathlib
import random
import re
import shutil
import signal
import subprocess
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator

from lib.pyharness.exits import KEPT_LOGS
from suites.standby.checker import Contents, Ledger, Violation, require, require_same
from suites.standby.clients import Clients
from suites.standby.stores import PASSWORD, Caucus, Store, attempts, eventually

FAULTS = ("kill", "freeze", "partition")
COMMAND_TIMEOUT_S = 180
# The errors that a busy machine or a healed fault can cause.
TRANSIENT = re.compile("in time|timed out|deadline|does not respond|unavailable")


@dataclasses.dataclass
class Backup:
    kind: str
    path: pathlib.Path
    contents: Contents


class World:
    primary: Store

    def __init__(self, seed: int, directory: pathlib.Path) -> None:
        self.random = random.Random(seed)
        self.directory = directory
        self.began = time.monotonic()
        self.history: list[str] = []
        self.events = collections.Counter[str]()
        self.ledger = Ledger()
        self.clients = Clients(self.ledger, self.event)
        self.stores: list[Store] = []
        self.backup: Backup | None = None
        self.has_authentication = False
        self.fault_rate = 0.0

    def log(self, text: str) -> None:
        self.history.append(f"{time.strftime('%T', time.gmtime())} {time.monotonic() - self.began:7.3f} {text}")

    def event(self, name: str, detail: object = "") -> None:
        self.events[name] += 1
        self.log(f"{name} {detail}")

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def add(self, store: Store) -> None:
        """Starts a store. The first one is the primary."""
        self.stores.append(store)
        store.start()
        if len(self.stores) == 1:
            self.set_primary(store)

    def set_primary(self, store: Store) -> None:
        self.primary, store.role, store.source = store, "primary", None

    def clusters(self) -> list[Caucus]:
        return [store for store in self.stores if isinstance(store, Caucus)]

    def is_current(self, store: Store | None) -> bool:
        """Whether a store is the primary or receives its changes."""
        return store is not None and (store is self.primary or (store.role == "following" and self.is_current(store.source)))

    def followers(self) -> list[Caucus]:
        return [it for it in self.clusters() if it is not self.primary and self.is_current(it)]

    def direct_followers(self) -> list[Caucus]:
        return [it for it in self.followers() if it.source is self.primary]

    def outdate(self, store: Store) -> None:
        store.role, store.source = "outdated", None
        self.outdate_followers(store)

    def outdate_followers(self, store: Store) -> None:
        for follower in self.stores:
            if follower.source is store:
                self.outdate(follower)

    def destroy(self, store: Store) -> None:
        """Erases a store. An empty cluster takes the addresses of a cluster."""
        self.log(f"destroy {store}")
        self.outdate(store)
        store.erase()
        store.role = "empty"
        if isinstance(store, Caucus):
            self.heal(store)

    def inject(self, fault: str, store: Store) -> None:
        self.event(fault, store)
        if fault == "kill":
            store.kill()
        elif fault == "freeze":
            store.signal(signal.SIGSTOP)
        else:
            store.relay.is_cut = True

    def heal(self, store: Store) -> None:
        store.signal(signal.SIGCONT)
        store.relay.is_cut = False
        if not store.is_running():
            store.start()
        self.log(f"heal {store}")

    def disturb(self, *stores: Store) -> None:
        """Injects a random fault into one of the stores, and heals it."""
        store = self.random.choice(stores)
        time.sleep(self.random.random() ** 2 / 10)
        self.inject(self.random.choice(FAULTS), store)
        time.sleep(self.random.choice((0.1, 0.3, 1.2)))
        self.heal(store)

    def attempt(self, cluster: Caucus, *arguments: object,
                meanwhile: Callable[[subprocess.Popen[str]], None] | None = None) -> subprocess.CompletedProcess[str]:
        """Runs an operator's command once."""
        self.log(f"{cluster}$ caucus {' '.join(map(str, arguments))}")
        with cluster.spawn_command(*arguments) as process:
            try:
                if meanwhile:
                    meanwhile(process)
                output, errors = process.communicate(timeout=COMMAND_TIMEOUT_S)
            finally:
                process.kill()
        self.log(f"exit {process.returncode}: {' '.join(errors.split())} {' '.join(output.split())[:1000]}")
        return subprocess.CompletedProcess(process.args, process.returncode, output, errors)

    def command(self, cluster: Caucus, *arguments: object, transient: re.Pattern[str] = TRANSIENT) -> str:
        """Runs a repeatable command that must succeed."""
        for _ in attempts():
            if not (done := self.attempt(cluster, *arguments)).returncode:
                return done.stdout
            if not transient.search(done.stderr):
                break
        raise Violation("unjustified-failure", f"`{' '.join(map(str, arguments))}` on {cluster}: {done.stderr.strip()}")

    def follow_arguments(self, source: Store) -> list[str]:
        user = ["--from-user", f"root:{PASSWORD}"] if self.has_authentication else []
        return ["follow", source.kind, "--from", f"http://{source.relay.address}", *user]

    def catch_up(self, follower: Caucus) -> None:
        latest = self.primary.contents("/latest")
        follower.await_phase("following")
        eventually(lambda: follower.contents("/latest").get("/latest", 0) >= latest["/latest"], "no-progress",
                   f"{follower} does not catch up")

    def await_accounts(self) -> None:
        accounts = self.primary.accounts()
        eventually(lambda: all(follower.accounts() == accounts for follower in self.followers()), "changed-setting",
                   "a follower lacks the primary's accounts")

    def check(self) -> None:
        """Requires that only the primary accepts writes, that it has all of them, and that its followers converge."""
        self.clients.write(self.primary)
        self.ledger.check(contents := self.primary.contents())
        for follower in self.followers():
            self.catch_up(follower)
            copy = follower.contents()
            # An interrupted transaction may commit between the reads.
            require_same(contents, {key: copy.get(key) for key in contents}, "wrong-state", f"the copy on {follower}")
            require(copy == contents or copy.items() <= self.primary.contents().items(), "wrong-state",
                    f"{follower} has keys that the primary lacks")
        for store in self.stores:
            if store.role not in {"empty", "primary"} and (response := store.probe()):
                is_forwarded = self.primary.contents("/probe") == {"/probe": int(response.json()["header"]["revision"])}
                require(is_forwarded, "two-primaries", f"{store} accepts writes beside {self.primary}")

    def keep(self, folder: pathlib.Path) -> None:
        """Saves the history and the logs."""
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        (folder / "history.log").write_text("\n".join(self.history) + "\n")
        for log in self.directory.glob("*/*.log"):
            shutil.copy(log, folder / f"{log.parent.name}-{log.name}")


@contextlib.contextmanager
def new_world(name: str, seed: int, keeps_logs: bool = False) -> Iterator[World]:
    """Stops all stores after the block. A failure keeps the logs in `KEPT_LOGS / name`."""
    with tempfile.TemporaryDirectory(prefix="caucus-failover-") as directory:
        world = World(seed, pathlib.Path(directory))
        try:
            with contextlib.ExitStack() as stack:
                try:
                    yield world
                finally:
                    for store in world.stores:
                        stack.callback(store.close)
                        store.signal(signal.SIGCONT)
                    for cluster in filter(Store.is_running, world.clusters()):
                        world.log(f"status of {cluster}: {cluster.request('GET', '/v1/follow').text}")
        except Exception:
            world.log(traceback.format_exc())
            keeps_logs = True
            raise
        finally:
            if keeps_logs:
                world.keep(KEPT_LOGS / name)
