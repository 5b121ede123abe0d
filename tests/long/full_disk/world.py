"""A cluster with default settings whose nodes each have a volume, and its client."""

import dataclasses
import http.client
import itertools
import json
import pathlib
import re
import shutil
import subprocess
import time
import urllib.parse
from collections.abc import Callable
from typing import Any

from bench.competitors import DEFAULT_SETTINGS
from lib.pyharness.cluster import Cluster
from lib.pyharness.exits import keep_log
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.programs import asked
from lib.pyharness.system import REQUEST_ERRORS, Failed, fetch, tail
from long.full_disk.advice import Problem
from long.full_disk.ledger import Block, Ledger, Outcome, Version
from long.full_disk.plan import Plan
from long.full_disk.volumes import Volume

TIMEOUT_S = 15
# The time for which a request is retried, which covers leadership transfers and elections.
RETRY_S = 20
COMMAND_TIMEOUT_S = 300
POLL_S = 0.5


@dataclasses.dataclass
class Response:
    """The status is 0 if no response has arrived."""

    status: int
    body: Any

    def is_ok(self) -> bool:
        return 200 <= self.status < 300

    def is_retryable(self) -> bool:
        return not self.is_ok() and bool(self.body.get("retryable"))

    def outcome(self) -> Outcome:
        return "applied" if self.is_ok() else "unknown" if self.body.get("outcome") == "unknown" else "not_applied"


class World(Cluster):
    def __init__(self, directory: pathlib.Path, binary: pathlib.Path, plan: Plan, volumes: dict[int, Volume]) -> None:
        super().__init__("nodes", directory, binary, DEFAULT_SETTINGS)
        self.plan, self.volumes, self.ledger = plan, volumes, Ledger(plan.seed)
        self.events, self.begin, self.turns = directory / "events.log", time.monotonic(), itertools.count()
        # The nodes whose disks have had no space at all, which allows an exit with code 1.
        self.exhausted: set[int] = set()
        # The end of the log of each node that has exited, until the operator has acted on it.
        self.exit_messages: dict[int, str] = {}
        self.last_problems: list[str] | None = None
        self.last_refusal: Response | None = None

    def settings_of(self, node: int) -> list[str]:
        return [*self.settings, "--data-dir", str(self.volumes[node].path / "data")]

    def event(self, text: str) -> None:
        free = "/".join(str(volume.free_bytes() // MEBIBYTE) for volume in self.volumes.values())
        with open(self.events, "a") as log:
            print(f"{time.strftime('%H:%M:%S', time.gmtime())} {time.monotonic() - self.begin:6.1f} s, {free} MiB free: {text}",
                  file=log)

    def save_state(self) -> None:
        """Keeps each node's metrics, file sizes and RocksDB log, because the volumes disappear with the seed."""
        self.event("the seed has ended")
        for node, volume in self.volumes.items():
            (self.directory / f"n{node}.metrics").write_text(fetch(f"http://{self.endpoints[node - 1]}/metrics"))
            (self.directory / f"n{node}.files").write_text(asked(["ls", "-lsR", str(volume.path)]))
            for log in volume.path.glob("data/store/db/LOG"):
                shutil.copy(log, self.directory / f"n{node}.rocksdb")

    def supervise(self) -> None:
        """Fails if a node has exited although its disk had space. No node is restarted here."""
        for node, process in list(self.nodes.items()):
            if process.poll() is not None:
                self.processes.remove(self.nodes.pop(node))
                self.event(f"node {node} has exited with {process.returncode}")
                if node not in self.exhausted or process.returncode != 1:
                    raise Failed(f"node {node}: {keep_log(process, self.log_by_pid[process.pid])}")
                self.exit_messages[node] = tail(self.log_by_pid[process.pid])

    def pause(self, seconds: float = POLL_S) -> None:
        time.sleep(seconds)
        self.supervise()

    def send(self, path: str, body: object = None) -> Response:
        """Sends a GET, or a POST if there is a body. The running nodes take turns."""
        if not (running := list(self.nodes)):
            raise Failed("all nodes have exited")
        connection = http.client.HTTPConnection(self.endpoints[running[next(self.turns) % len(running)] - 1], timeout=TIMEOUT_S)
        try:
            connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body).encode())
            response = connection.getresponse()
            return Response(response.status, json.load(response))
        except REQUEST_ERRORS as error:
            return Response(0, {"detail": repr(error), "retryable": True, "outcome": "unknown"})
        finally:
            connection.close()

    def require(self, what: str, attempt: Callable[[], Response]) -> Any:
        """Returns the body of a request that must succeed. Only retryable errors are retried, so `no_space` is a failure."""
        deadline = time.monotonic() + RETRY_S
        while (response := attempt()).is_retryable() and time.monotonic() < deadline:
            self.pause()
        if not response.is_ok():
            raise Failed(f"{what} failed: {response}")
        return response.body

    def call(self, what: str, path: str, body: object = None) -> Any:
        return self.require(what, lambda: self.send(path, body))

    def write(self, block: Block, version: Version) -> Response:
        """Writes or deletes a block in one transaction, and records the outcome."""
        puts = [{"put": {"key": key, "value64": value}} for key, value in self.ledger.contents(block, version).items()]
        response = self.send("/v1/txn", {"then": puts or [{"delete": {"prefix": block.prefix}}]})
        block.record(version, response.outcome())
        if not response.is_ok():
            self.last_refusal = response
            if not response.is_retryable() and response.status != 507:
                raise Failed(f"a write of {block.prefix} failed: {response}")
        return response

    def put(self, block: Block) -> Response:
        return self.write(block, self.ledger.new_version(block))

    def verify(self, block: Block) -> None:
        page = self.call(f"a listing of {block.prefix}", f"/v1/kv?{urllib.parse.urlencode({'prefix': block.prefix})}")
        self.ledger.check(block, {item["key"]: item.get("value64") for item in page["items"]})

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command_line(*arguments), stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=COMMAND_TIMEOUT_S, check=False)

    def problems(self) -> list[Problem]:
        """Returns the problems that `caucus cluster status` prints, and logs their changes other than in sizes and times."""
        if not self.nodes:
            return [Problem("no_status", "all nodes have exited", "")]
        done = self.run("cluster", "status", "-o", "json")
        listed = json.loads(done.stdout)["problems"] if done.stdout else [{"kind": "no_status", "problem": done.stderr.strip()}]
        found = [Problem(it["kind"], it["problem"], it.get("advice", "")) for it in listed]
        if (summary := [re.sub(r"[\d.]+ (MiB|s)\b", "", str(problem)) for problem in found]) != self.last_problems:
            self.last_problems = summary
            self.event("status: " + ("".join(f"\n    {problem}" for problem in found) or "healthy"))
        return found

    def full_nodes(self) -> set[int]:
        return {problem.node() for problem in self.problems() if problem.kind == "disk_full"}
