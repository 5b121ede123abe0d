"""The state of one seed: two clusters, their destination, the clock and the clients."""

import argparse
import contextlib
import itertools
import os
import pathlib
import re
import time
from collections.abc import Mapping
from random import Random

from lib.pyharness.cluster import REQUEST_TIMEOUT_S
from lib.pyharness.system import await_condition
from suites.backups.command import Clock, Command, timestamp
from suites.backups.destination import Destination
from suites.backups.s3 import S3Server, signing_proxy
from suites.backups.store import SHORT_TTL_S, Store
from suites.backups.verdict import Verdict

APP, COPY = "/app/", "/copy"
# These keys precede all others, and fill the first part of a full backup.
BALLAST = {f"!ballast/{index}": str(index) * 1_000_000 for index in range(9)}
# The shortest timeout that a pause can exceed. Timeouts use the monotonic clock, which keeps running.
TIMEOUT_S_MIN = 5


class World:
    def __init__(self, options: argparse.Namespace, directory: pathlib.Path, stack: contextlib.ExitStack,
                 verdict: Verdict) -> None:
        random = Random(verdict.seed)
        self.binary: pathlib.Path = options.caucus
        self.directory, self.stack, self.verdict, self.require = directory, stack, verdict, verdict.require
        self.numbers = itertools.count(1)
        self.clock = Clock(directory, options.library)
        self.clock_error_s = 0
        self.environment = self.clock.environment | {"PRELOAD_ROOT": str(directory / "files"), "HOME": str(directory)}
        self.environment |= {name: text for name, text in os.environ.items() if name.startswith("SSL_CERT_")}
        (directory / "files/backups").mkdir(parents=True)
        self.destination = Destination(str(directory / "files/backups"), directory / "files/backups", verdict)
        if options.s3_server:
            server = stack.enter_context(S3Server(directory, options.s3_server))
            self.environment |= stack.enter_context(signing_proxy(server))
            if verdict.seed % 3 == 0:
                self.environment["AWS_CONDITIONAL_PUT"] = "disabled"
            self.destination = Destination("s3://bucket/backups", server.bucket / "backups", verdict)
        (directory / "key").write_text(random.randbytes(32).hex())
        self.key = ["--key-file", str(directory / "key")] if random.random() < 0.6 else []
        # The options of a command that writes a backup. A new bucket needs a key or the consent.
        self.encryption = self.key or ["--unencrypted"]
        self.stores: list[Store] = []
        self.main, self.neighbour = self.add_store("main", random.randint(1, 3)), self.add_store("neighbour", 1)
        self.is_shared = random.random() < 0.4
        self.has_short_leases = random.random() < 0.7
        # The seconds that the undos with one prefix and one time argument have meant.
        self.undo_seconds: dict[tuple[str, str], set[int]] = {}
        # A restore retries at a full quota for about 20 s, so only a quarter of the seeds have quotas, and the first 8 do not.
        self.has_quotas = verdict.seed % 12 > 8
        self.ballast = BALLAST if verdict.seed % 10 == 3 else {}
        # The prefixes that unfinished operations read or write, to which clients write too.
        self.sources: list[str] = []
        self.targets: list[str] = []
        self.full_prefixes: set[str] = set()
        # The leases that a backup can have seen, with their TTLs.
        self.saved_leases: set[tuple[str | None, int]] = set()
        self.running: Command | None = None
        for key, value in self.ballast.items():
            self.main.write({key: value})
        for store in self.stores:
            store.write({f"{APP}permanent": store.name, "/apple": store.name})
            self.tick(1)
            for _ in range(3):
                self.write(random, store)
        self.tick(1)

    def name(self, stem: str) -> str:
        return f"{stem}{next(self.numbers)}"

    def file(self, stem: str) -> pathlib.Path:
        return self.directory / "files" / self.name(stem)

    def add_store(self, name: str, groups: int) -> Store:
        store = self.stack.enter_context(Store(self.directory / name, self.binary, groups, self.clock, self.verdict))
        self.stores.append(store)
        return store

    def add_empty_store(self, random: Random) -> Store:
        store = self.add_store(self.name("empty"), random.randint(1, 2))
        store.may_lose_history = True
        return store

    def remove_store(self, store: Store) -> None:
        self.stores.remove(store)
        store.stop()

    def write(self, random: Random, store: Store, prefix: str = APP) -> None:
        """Changes some keys, without a lease, or with a new or an existing one."""
        keys = [f"{prefix}{index % 3}/{index}" for index in random.sample(range(8), random.randint(1, 3))]
        lease, ttl = None, random.choice([0, 0, 0, SHORT_TTL_S * self.has_short_leases, random.randint(3600, 86_400)])
        if ttl > SHORT_TTL_S and store.long_leases and random.random() < 0.3:
            lease, ttl = random.choice(list(store.long_leases.items()))
        elif ttl:
            lease = store.call("POST", "/v1/leases", {"ttl": ttl})["lease"]
            if ttl > SHORT_TTL_S:
                store.long_leases[lease] = ttl
        values = {key: f"{self.name(store.name)} ttl={ttl}" if random.random() < 0.8 else None for key in keys}
        store.write(values, lease, ("lease_not_found",) if ttl == SHORT_TTL_S else ())

    def write_to_targets(self, random: Random) -> None:
        """Adds a key to the target of each unfinished restore or import, or overwrites a key that it has written."""
        store = self.main
        started = store.call("POST", "/v1/restore/state", {"state": "abandoned", "dry_run": True})["prefixes"]
        for prefix in self.targets:
            # An earlier write only makes a restore refuse its target.
            if random.random() > (0.8 if prefix in started else 0.05):
                continue
            key = random.choice([f"{prefix}live", random.choice([f"{prefix}live", *store.at(store.latest, prefix)])])
            if store.write({key: self.name("client")}, refusals=("quota",)):
                self.verdict.event("write to a target")
            if prefix.startswith(COPY) and random.random() < 0.6 and self.has_quotas:
                self.exhaust_quota(prefix)

    def exhaust_quota(self, prefix: str) -> None:
        """Makes the further writes of a restore fail. A new quota applies once the node has counted its keys."""
        self.full_prefixes.add(prefix)
        self.main.call("PUT", f"/v1/quotas?prefix={prefix}", {"keys": 1})
        await_condition("refusal by a quota", lambda: not self.main.write({self.name(prefix): "client"}, refusals=("quota",)),
                        REQUEST_TIMEOUT_S, 0.3)

    def tick(self, seconds: int) -> None:
        for store in (stores := (self.main, self.neighbour)):
            store.observe()
        self.clock.set(self.clock.now + seconds)
        self.verdict.trace.append(f"clock {timestamp(self.clock.now)} after revision {self.main.latest}")
        for store in stores:
            before = store.latest
            store.observe()
            store.period_ends.append((before, store.latest))

    def jump(self, seconds: int) -> None:
        """A cluster reads its clock only for a write, so writes surround the jump."""
        self.verdict.event("clock jump forward" if seconds > 0 else "clock jump back", seconds)
        self.clock_error_s += seconds
        for distance in (seconds, 1):
            for store in (self.main, self.neighbour):
                store.write({f"{APP}permanent": self.name(store.name)})
            self.tick(distance)

    def past_period(self, random: Random) -> int:
        """Selects a period that has ended, after the first keys were written. Recent ones are more likely."""
        periods = range(2, len(self.clock.periods) - 1)
        return random.choice(periods[-random.choice([3, len(periods)]):])

    def succeeded(self, command: Command, refusals: Mapping[str, object]) -> bool:
        """Checks the cause of a failure. `refusals` maps patterns of errors to whether the model justifies them."""
        if command.code == 0 or command.faults & {"killed", "terminated"}:
            return command.code == 0
        is_late = "paused" in command.faults and time.monotonic() - command.started > TIMEOUT_S_MIN
        refusals = {**refusals, "": "I/O error" in command.faults, "timed out|no response|not responding": is_late}
        error = command.errors[max(0, command.errors.find("error: ")):]
        is_justified = any(holds and re.search(pattern, error) for pattern, holds in refusals.items())
        self.require(is_justified and command.code in (1, 2), "unjustified-failure",
                     f"{command} exited with {command.code}: {command.errors}")
        return False
