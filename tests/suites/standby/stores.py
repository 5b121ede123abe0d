"""etcd and the Caucus clusters behind one interface, which is mostly etcd's JSON gateway."""

import base64
import contextlib
import dataclasses
import http.client
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any, Literal

from bench.binaries import debian_etcd
from lib.pyharness.cluster import ALL_ROLES, Cluster
from lib.pyharness.system import HOST, REQUEST_ERRORS, System, die_with_parent, free_ports
from suites.standby.checker import Contents, Rule, Violation, require
from suites.standby.relay import Relay

# The operator's view. An outdated store rejects writes, and needs a new copy before it can follow the primary.
Role = Literal["empty", "primary", "following", "stopped", "outdated"]
WAIT_S = 45
# A longer attempt counts as this time, so that a stalled machine does not exhaust a wait.
ATTEMPT_S_MAX = 2
PASSWORD = "secret"
DATA = "/data/"
NEEDS_TOKEN = re.compile("user name is empty|invalid auth token|revision of auth store is old|not_signed_in")


def default_etcd() -> pathlib.Path:
    """Selects etcd as the cluster tests of follower mode do."""
    return pathlib.Path(os.environ.get("CAUCUS_TEST_ETCD") or shutil.which("etcd") or debian_etcd()).resolve()


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix_range(prefix: str) -> dict[str, str]:
    return {"key": encode(prefix), "range_end": encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


def attempts() -> Iterator[None]:
    """Paces a loop that waits for a condition, and ends after `WAIT_S`."""
    waited_s = 0.0
    while waited_s < WAIT_S:
        begin = time.monotonic()
        yield
        time.sleep(min(0.5, 0.02 + waited_s / 8))
        waited_s += min(time.monotonic() - begin, ATTEMPT_S_MAX)


def eventually(condition: Callable[[], object], rule: Rule, otherwise: str) -> None:
    require(any(condition() for _ in attempts()), rule, otherwise)


@dataclasses.dataclass
class Response:
    # 0 if no response has arrived.
    status: int
    text: str

    def __bool__(self) -> bool:
        return 200 <= self.status < 300

    def json(self) -> Any:
        return json.loads(self.text or "{}")


class Store:
    kind = ""

    def __init__(self, system: System) -> None:
        self.system = system
        self.relay = Relay(lambda: system.endpoints[0])
        self.data = system.directory / "n1"
        self.role: Role = "empty"
        self.source: Store | None = None
        self.token = ""

    def __repr__(self) -> str:
        return self.system.name

    def start(self) -> None:
        raise NotImplementedError

    def is_running(self) -> bool:
        return bool(self.system.processes)

    def signal(self, sign: signal.Signals) -> None:
        for process in self.system.processes:
            process.send_signal(sign)

    def kill(self) -> None:
        for process in list(self.system.processes):
            self.system.end(process)

    def erase(self) -> None:
        self.kill()
        shutil.rmtree(self.data)

    def close(self) -> None:
        self.relay.close()
        self.kill()
        self.system.stop()

    def send(self, method: str, path: str, body: object, token: str) -> Response:
        headers = {"content-type": "application/json"}
        if token:
            headers["authorization"] = token if path.startswith("/v3") else f"Bearer {token}"
        try:
            with contextlib.closing(http.client.HTTPConnection(self.system.endpoints[0], timeout=WAIT_S)) as connection:
                connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
                response = connection.getresponse()
                return Response(response.status, response.read().decode())
        except REQUEST_ERRORS as error:
            return Response(0, repr(error))

    def request(self, method: str, path: str, body: object = None) -> Response:
        """Sends a request that takes effect at most once, and authenticates if the store requires that."""
        response = self.send(method, path, body, self.token)
        if not response and NEEDS_TOKEN.search(response.text):
            session = self.send("POST", "/v3/auth/authenticate", {"name": "root", "password": PASSWORD}, "")
            self.token = session.json()["token"] if session else ""
            return self.send(method, path, body, self.token)
        return response

    def call(self, method: str, path: str, body: object = None, accepted: str = "", rule: Rule = "no-progress") -> Any:
        """Repeats an idempotent request until it succeeds. An error that matches `accepted` returns None."""
        for _ in attempts():
            if response := self.request(method, path, body):
                return response.json()
            if accepted and re.search(accepted, response.text):
                return None
        raise Violation(rule, f"{method} {path} {body} fails on {self}: {response}")

    def v3(self, call: str, accepted: str = "", /, **body: object) -> Any:
        return self.call("POST", f"/v3/{call}", body, accepted)

    def revision(self) -> int:
        return int(self.v3("kv/range", key=encode("/"))["header"]["revision"])

    def contents(self, prefix: str = DATA) -> Contents:
        pairs = self.v3("kv/range", **prefix_range(prefix)).get("kvs", [])
        if prefix == DATA:
            require(all(pair.get("value") == pair["key"] for pair in pairs), "wrong-state", f"{self} has a wrong value")
        return {base64.b64decode(pair["key"]).decode(): int(pair["mod_revision"]) for pair in pairs}

    def leases(self) -> list[int]:
        return [int(lease["ID"]) for lease in self.v3("lease/leases").get("leases", [])]

    def accounts(self) -> dict[str, object]:
        """Returns each user's roles and each role's permissions."""
        found: dict[str, object] = {}
        for kind, argument, field in (("user", "name", "roles"), ("role", "role", "perm")):
            for name in set(self.v3(f"auth/{kind}/list").get(f"{kind}s", [])) - {"root"}:
                found[name] = (self.v3(f"auth/{kind}/get", "not found", **{argument: name}) or {}).get(field, [])
        return found

    def probe(self) -> Response:
        """Attempts a write that the ledger ignores."""
        return self.request("POST", "/v3/kv/put", {"key": encode("/probe")})


class Etcd(Store):
    kind = "etcd"

    def __init__(self, directory: pathlib.Path, program: pathlib.Path) -> None:
        super().__init__(System("etcd", directory))
        self.program = program
        client, self.peer = (f"{HOST}:{port}" for port in free_ports(2))
        self.system.endpoints = [client]

    def start(self) -> None:
        peer, self.token = f"http://{self.peer}", ""
        log = self.system.spawn("n1", [
            str(self.program), "--data-dir", str(self.data), "--listen-client-urls", f"http://{self.system.endpoints[0]}",
            "--advertise-client-urls", f"http://{self.relay.address}", "--listen-peer-urls", peer,
            "--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}", "--bcrypt-cost", "4",
            "--heartbeat-interval", "50", "--election-timeout", "250"])
        self.system.wait_until(lambda: self.send("GET", "/version", None, ""), log)


class Caucus(Store):
    kind = "caucus"

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path, factory: type[Cluster] = Cluster) -> None:
        settings = ["cluster.groups=2", "cluster.vnodes=64", "node.threads=1", f"node.memory_bytes={1 << 30}"]
        self.cluster = factory(name, directory, binary, settings, [ALL_ROLES])
        super().__init__(self.cluster)
        self.cluster.settings += ["--set", f"listen.advertise_client={self.relay.address}"]

    def start(self) -> None:
        """Waits for the status instead of readiness, which depends on the phase."""
        self.token = ""
        if not self.cluster.nodes:
            self.cluster.start()
        else:
            for node in self.cluster.nodes:
                self.cluster.launch(node)
        self.cluster.wait_until(lambda: self.request("GET", "/v1/follow"), self.cluster.directory / "n1.log")

    def spawn_command(self, *arguments: object) -> subprocess.Popen[str]:
        environment = {name: text for name, text in os.environ.items() if not name.startswith("CAUCUS_")}
        if self.call("GET", "/v1/auth")["enabled"]:
            environment["CAUCUS_USER"] = f"root:{PASSWORD}"
        return subprocess.Popen(self.cluster.command_line(*arguments, "-o", "json"), env=environment, text=True,
                                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                preexec_fn=die_with_parent)  # noqa: PLW1509 - the function takes no lock

    def status(self) -> Any:
        return self.call("GET", "/v1/follow")

    def phase(self) -> str:
        """Unlike the status, this request does not contact the source."""
        return str((self.call("GET", "/v1/cluster").get("follow") or {}).get("phase", "primary"))

    def await_phase(self, *phases: str, rule: Rule = "no-progress") -> str:
        for _ in attempts():
            if (phase := self.phase()) in phases:
                return phase
        raise Violation(rule, f"{self} is {phase}, not {' or '.join(phases)}")

    def copies(self) -> int:
        """Counts the started copies in the log, because a poll can miss the phase."""
        return (self.cluster.directory / "n1.log").read_bytes().count(b"copying the source")

    def settings(self) -> dict[str, object]:
        fields = {"users": "users", "auth": "enabled", "holds": "enabled", "rebalance": "paused"}
        quotas = {it["prefix"]: it["keys"] for it in self.call("GET", "/v1/quotas")["quotas"]}
        # A follower can keep an empty record of the root role, which exists without one too.
        roles = [it for it in self.call("GET", "/v1/roles")["roles"] if it["name"] != "root" or "limits" in it]
        return {"quotas": quotas, "roles": roles} | {path: self.call("GET", f"/v1/{path}")[key] for path, key in fields.items()}

    def layout(self) -> dict[str, str]:
        """Returns the routing rules, and the splits and pins that an operator has chosen."""
        routes, splits = self.call("GET", "/v1/routes")["routes"], self.call("GET", "/v1/splits")["directories"]
        return {it["prefix"]: it["rule"] for it in routes} | {it["prefix"]: it["mode"] for it in splits if it["mode"] != "auto"}
