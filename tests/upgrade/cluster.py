"""A cluster of two releases, with the keys and the pods that must survive the upgrade."""

import base64
import hashlib
import json
import pathlib
import signal
import subprocess
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable, Iterable
from typing import Any

from lib.pyharness.cluster import Cluster, dev_settings
from lib.pyharness.system import NODES, Failed
from suites.releases.fixture import FLOOR, LATEST
from upgrade import znodes

GROUPS = 4
KEYS = 50
PODS_PER_TXN = 50
FINISHED_WITHIN_S = 120


class MixedCluster(Cluster):
    """A cluster whose nodes run either of two releases. A node restarts with the current `binary`."""

    keys = 0
    pods = 0
    first_pods_revision = 0

    def configure(self, node: int) -> None:
        """The old release writes all of its fields into the file, so the new release must accept each of them."""
        super().configure(node)
        settings = [word for setting in (*dev_settings(), f"cluster.groups={GROUPS}") for word in ("--set", setting)]
        command = [str(self.binary), "config", "check", "--config", str(self.config_file(node)), *settings]
        self.config_file(node).write_bytes(subprocess.check_output(command, cwd=self.directory))

    def settings_of(self, node: int) -> list[str]:
        """The file is complete."""
        return []

    def install(self, node: int, binary: pathlib.Path) -> None:
        """Performs one step of a rolling restart."""
        self.kill(node, signal.SIGTERM)
        self.binary = binary
        self.restart(node)

    def ask(self, node: int, method: str, path: str, body: str | bytes | None = None,
            headers: dict[str, str] | None = None) -> tuple[int, str]:
        data = body.encode() if isinstance(body, str) else body
        request = urllib.request.Request(
            f"http://{self.endpoints[node - 1]}{path}", data, {"content-type": "application/json", **(headers or {})},
            method=method)
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def call(self, node: int, method: str, path: str, body: object = None) -> Any:
        """Sends a request that must succeed."""
        status, text = self.ask(node, method, path, None if body is None else json.dumps(body))
        if status >= 300:
            raise Failed(f"{method} {path} failed on node {node}: {text}")
        return json.loads(text or "null")

    def statuses(self, keys: Iterable[str]) -> set[int]:
        """Reads each key through each node."""
        return {self.ask(node, "GET", f"/v1/kv/{name}")[0] for name in keys for node in self.nodes}

    def key_per_group(self) -> dict[int, str]:
        """Returns an unused key of each group. No key is in vnode 0, which `check_lease_move` moves."""
        names = [f"/spread{number}/keys/{uuid.uuid4().hex}" for number in range(12 * GROUPS)]
        places = {name: self.request(f"/v1/ring?key={name}") for name in names}
        return {place["group"]: name for name, place in places.items() if place["vnode"]}

    def owners(self, vnode: int) -> set[int]:
        """Returns the group of a vnode, according to each node."""
        return {self.call(node, "GET", f"/v1/vnodes/{vnode}")["group"] for node in self.nodes}

    def move(self, node: int, vnode: int, group: int) -> None:
        self.call(node, "POST", "/v1/vnodes/move", {"vnodes": [vnode], "to": group})
        eventually("a move", lambda: self.owners(vnode) == {group} and not self.request("/v1/rebalance")["moves"])

    def write(self) -> None:
        for number in range(self.keys, self.keys + KEYS):
            status, text = self.ask(1 + number % NODES, "PUT", key(number), str(number))
            if status not in {200, 201}:
                raise Failed(f"a write was rejected: {text}")
        self.keys += KEYS
        znodes.exercise(self.listeners["zookeeper"], b"/%d" % self.keys, self.put_znode)

    def put_znode(self, node: int, path: bytes) -> None:
        status, text = self.ask(node, "PUT", "/v1/kv/%2F%40zk%2Fmain" + path.decode().replace("/", "%2F"), "1")
        if status != 200:
            raise Failed(f"a put of a znode was rejected: {text}")

    def read(self) -> None:
        for node in range(1, NODES + 1):
            for number in range(self.keys):
                status, text = self.ask(node, "GET", key(number))
                if status != 200 or json.loads(text)["value"] != number:
                    raise Failed(f"node {node} answers {status} {text}, not {number}")

    def etcd(self, node: int, call: str, request: object) -> dict[str, Any]:
        status, text = self.ask(node, "POST", f"/v3/kv/{call}", json.dumps(request))
        if status != 200:
            raise Failed(f"node {node} refuses {call}: {text}")
        response: dict[str, Any] = json.loads(text)
        return response

    def write_pods(self, pods: int, version: int) -> int:
        """Writes a version of all pods; returns the last revision."""
        self.pods, revision = pods, 0
        for first in range(0, pods, PODS_PER_TXN):
            numbers = range(first, min(pods, first + PODS_PER_TXN))
            puts = [{"requestPut": {"key": pod_key(number), "value": pod(number, version)}} for number in numbers]
            revision = int(self.etcd(1, "txn", {"success": puts})["header"]["revision"])
        return revision

    def read_pods(self, node: int) -> None:
        """Checks the current and the previous version of all pods."""
        for version, revision in ((2, 0), (1, self.first_pods_revision)):
            for first in range(0, self.pods, 500):
                numbers = range(first, min(self.pods, first + 500))
                request = {"key": pod_key(first), "range_end": pod_key(numbers.stop), "revision": revision}
                values = [pair["value"] for pair in self.etcd(node, "range", request).get("kvs", [])]
                if values != [pod(number, version) for number in numbers]:
                    raise Failed(f"node {node} has lost version {version} of a pod in the page starting at {first}")


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failed(f"{what}: expected {expected!r}, found {found!r}")


def finalize(call: Callable[[str, str], Any]) -> None:
    """Raises the format level, which the upgraded nodes must not have raised themselves. `call` sends a request."""
    expect("the level before finalization", call("GET", "/v1/cluster")["level"], FLOOR)
    expect("the level after finalization", call("POST", "/v1/cluster/upgrade")["level"], LATEST)


def eventually(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + FINISHED_WITHIN_S
    while not is_done():
        if time.monotonic() > deadline:
            raise Failed(f"{what} did not finish in time")
        time.sleep(0.2)


def key(number: int) -> str:
    return f"/v1/kv/%2Fd{number % 7}%2Fk{number}"


def pod_key(number: int) -> str:
    return base64.b64encode(f"/registry/pods/{number:08}".encode()).decode()


def pod(number: int, version: int) -> str:
    """10 KB that compress 4:1."""
    return base64.b64encode(hashlib.shake_128(f"{number} {version}".encode()).digest(2500) * 4).decode()
