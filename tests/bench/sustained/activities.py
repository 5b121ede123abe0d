"""The concurrent activities of a run. Each counts its failures and continues."""

import collections
import contextlib
import heapq
import itertools
import os
import random
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

from bench.sustained.bursts import BurstClient, Put, request_head
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import NODES, REQUEST_ERRORS, Failed

DIRECTORY = "/sustained/"
KEYS = 10_000
VALUE_BYTES = 32
BURST_INTERVAL_S = 0.05
# After a delay, larger bursts make up for the missed writes.
CATCH_UP_FACTOR = 4
# The ages of the sampled retries, as shares of the window. The last is a control: an expired key runs again.
RETRY_AGES = (0, 0.01, 0.1, 0.25, 0.5, 0.75, 0.9, 0.99, 1.1)
SHOWN_FAILURES_MAX = 5


class Activities:
    def __init__(self, cluster: Cluster, seconds: float, window_s: int) -> None:
        self.cluster, self.window_s = cluster, window_s
        self.begin = time.monotonic()
        self.end = self.begin + seconds
        self.counts, self.failures = collections.Counter[str](), collections.Counter[str]()
        # The failures and the slowest burst since the last progress line.
        self.recent_failures, self.slowest_s = collections.Counter[str](), 0.0
        self.oldest_retry_s = 0.0
        self.writer = BurstClient(cluster.endpoints)
        # A heap with the time of the retry, the time of the first attempt, its revision and its request.
        self.samples: list[tuple[float, float, int, bytes]] = []
        self.lock = threading.Lock()
        self.group, self.leader = 0, 1

    def fail(self, kind: str, detail: object) -> None:
        with self.lock:
            self.failures[kind] += 1
            self.recent_failures[kind] += 1
            if self.recent_failures[kind] <= SHOWN_FAILURES_MAX:
                note(f"FAILED {kind}: {detail}")

    def spawn(self, activity: Callable[..., None], *arguments: object) -> threading.Thread:
        def run() -> None:
            try:
                activity(*arguments)
            except Exception:  # noqa: BLE001 - the other activities continue, and the run fails at its end
                self.fail("driver", traceback.format_exc())

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def wait(self, until: float) -> bool:
        """Sleeps until a monotonic time, and returns whether the run continues."""
        time.sleep(max(0, min(until, self.end) - time.monotonic()))
        return time.monotonic() < self.end

    def insist(self, what: str, step: Callable[[], bool]) -> bool:
        """Repeats an operator's step until it returns true or the run ends."""
        while True:
            try:
                if step():
                    return True
            except (Failed, *REQUEST_ERRORS) as error:
                note(f"repeating the {what}: {error}")
            if not self.wait(time.monotonic() + 2):
                return False

    def locate(self) -> Any:
        """Returns the directory's vnode and group, and remembers the group's leader, as a client remembers a hint."""
        location = self.cluster.request(f"/v1/ring?key={DIRECTORY}0")
        leader = self.cluster.request(f"/v1/groups/{location['group']}").get("leader")
        self.group, self.leader = location["group"], leader or self.leader
        return location

    def follow_leader(self) -> None:
        while self.wait(time.monotonic() + 2):
            with contextlib.suppress(*REQUEST_ERRORS):
                self.locate()

    def write(self, rate: int) -> None:
        heads = [request_head(f"{DIRECTORY}{index}", VALUE_BYTES) for index in range(KEYS)]
        size, issued, ages = max(1, round(rate * BURST_INTERVAL_S)), 0, itertools.cycle(RETRY_AGES)
        while self.wait(self.begin + issued / rate):
            sent = time.monotonic()
            count = size * CATCH_UP_FACTOR if sent > self.begin + issued / rate + 1 else size
            puts = [Put(head + f"{os.urandom(16).hex()}\r\n\r\n{random.randbytes(VALUE_BYTES // 2).hex()}".encode())
                    for head in random.choices(heads, k=count)]
            self.writer.send(puts, self.leader - 1)
            self.slowest_s = max(self.slowest_s, time.monotonic() - sent)
            failed = [put for put in puts if not put.response]
            issued += count
            self.counts["write"] += count - len(failed)
            for put in failed:
                self.fail("write", put.error)
            if (sample := random.choice(puts)).response:
                with self.lock:
                    heapq.heappush(self.samples, (sent + next(ages) * self.window_s, sent, sample.revision(), sample.request))

    def retry_samples(self) -> None:
        """Repeats earlier puts at a random node. A put that runs again returns a new revision."""
        client = BurstClient(self.cluster.endpoints)
        while self.wait(time.monotonic() + min(1, self.window_s / 200)):
            due = []
            with self.lock:
                while self.samples and self.samples[0][0] <= time.monotonic():
                    due.append(heapq.heappop(self.samples))
            puts = [Put(request) for *_, request in due]
            client.send(puts, random.randrange(NODES))
            for put, (_, sent, revision, _) in zip(puts, due, strict=True):
                self.judge_retry(put, revision, time.monotonic() - sent)

    def judge_retry(self, put: Put, revision: int, age_s: float) -> None:
        if not put.response:
            self.fail("retry", f"at an age of {age_s:.0f} s: {put.error}")
        elif age_s >= self.window_s:
            self.counts["late retry"] += 1
            self.counts["expired key"] += put.revision() != revision
        else:
            self.counts["retry"] += 1
            self.oldest_retry_s = max(self.oldest_retry_s, age_s)
            if put.revision() != revision:
                self.fail("duplicate", f"revision {revision} ran again as {put.revision()}, at an age of {age_s:.0f} s")

    def count_locks(self, driver: subprocess.Popen[str]) -> None:
        assert driver.stdout
        for line in driver.stdout:
            if line == "ok\n":
                self.counts["lock"] += 1
            else:
                self.fail("lock", line.strip())
        if driver.wait():
            self.fail("driver", f"the Python client exited with {driver.returncode}")

    def change_leaders(self, times_s: range) -> None:
        def transfer() -> bool:
            group, target = self.locate()["group"], self.leader % NODES + 1
            self.cluster.command("group", "transfer-leader", group, "--to", target)
            note(f"node {target} now leads group {group}")
            return True

        for time_s in times_s:
            if self.wait(self.begin + time_s) and self.insist("leader change", transfer):
                self.counts["leader change"] += 1

    def move(self, time_s: float) -> None:
        self.wait(self.begin + time_s)
        target, begin = self.group % NODES + 1, time.monotonic()
        note(f"moving the vnode from group {self.group} to group {target}")

        def advance() -> bool:
            """The owner changes before the move ends. A move that the cluster has aborted starts again."""
            if any(move["to"] == target for move in self.cluster.request("/v1/rebalance")["moves"]):
                return False
            if (location := self.locate())["group"] == target:
                return True
            self.cluster.command("vnode", "move", location["vnode"], "--to", target)
            note(f"the cluster has accepted the move of vnode {location['vnode']}")
            return False

        if self.insist("move", advance):
            self.counts["move"] += 1
            note(f"the move took {time.monotonic() - begin:.0f} s")
