"""The ways in which a client connects, and a load of which no request may fail."""

import base64
import contextlib
import dataclasses
import http.client
import json
import pathlib
import socket
import ssl
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

from lib.pyharness.site import CLIENT_PORT, OPERATOR, Machine, unverified_tls
from lib.pyharness.system import REQUEST_ERRORS, Failed

TIMEOUT_S = 30
PAUSE_S = 0.05


@dataclasses.dataclass(frozen=True)
class Client:
    """Without a context, a client uses plaintext. `user` has the form NAME:PASSWORD."""

    context: ssl.SSLContext | None = None
    user: str = ""
    source: str = OPERATOR

    @classmethod
    def with_certificate(cls, directory: pathlib.Path, *, verifies: bool = True) -> Self:
        """Reads the files of `caucus credentials`."""
        context = ssl.create_default_context(cafile=directory / "ca.crt") if verifies else unverified_tls()
        context.load_cert_chain(directory / "client.crt", directory / "client.key")
        return cls(context)

    def open(self, machine: Machine, port: int, protocol: str = "") -> socket.socket:
        """`protocol` is the name for ALPN. It is set in the context, so a client that uses it serves only one thread."""
        plain = socket.create_connection((machine.address, port), TIMEOUT_S, (self.source, 0))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not self.context:
            return plain
        self.context.set_alpn_protocols([protocol] if protocol else [])
        return self.context.wrap_socket(plain, server_hostname=machine.address)

    def connect(self, machine: Machine) -> Connection:
        return Connection(self, machine)


class Connection(http.client.HTTPConnection):
    """An HTTP connection that never reconnects."""

    auto_open = 0

    def __init__(self, client: Client, machine: Machine) -> None:
        super().__init__(machine.address, CLIENT_PORT)
        self.sock = client.open(machine, CLIENT_PORT)
        self.headers = {"content-type": "application/json"}
        if client.user:
            self.headers["authorization"] = "Basic " + base64.b64encode(client.user.encode()).decode()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def ask(self, request: str, body: object = None) -> http.client.HTTPResponse:
        """`request` has the method and the path."""
        method, path = request.split()
        self.request(method, path, None if body is None else json.dumps(body), self.headers)
        return self.getresponse()

    def call(self, request: str, body: object = None) -> Any:
        with self.ask(request, body) as response:
            text = response.read().decode()
        if response.status >= 300:
            raise Failed(f"{request} failed on {self.host} with {response.status}: {text}")
        return json.loads(text)


class Load:
    """One thread for each machine, which writes a key under /app/ and reads it back.

    A thread writes through a lasting connection, and reads through a new one. No request is repeated, unless `fails_over` is
    set: a thread then continues on the next machine after a connection error, as a client does during a rolling restart.
    """

    def __init__(self, name: str, client: Client, machines: Sequence[Machine], *, fails_over: bool = False) -> None:
        self.name, self.client, self.machines, self.fails_over = name, client, machines, fails_over
        self.rounds = [0] * len(machines)
        self.stopped = threading.Event()
        self.pool = ThreadPoolExecutor(len(machines))

    def __enter__(self) -> Self:
        self.threads = [self.pool.submit(self.run, thread) for thread in range(len(self.machines))]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.pool.shutdown()

    def run(self, thread: int) -> None:
        path, position, failures = f"/v1/kv//app/{self.name}/{thread}/key", thread, 0
        while not self.stopped.is_set():
            machine = self.machines[position % len(self.machines)]
            try:
                with self.client.connect(machine) as lasting:
                    while not self.stopped.wait(PAUSE_S):
                        lasting.call(f"PUT {path}", self.rounds[thread])
                        with self.client.connect(machine) as fresh:
                            if (found := fresh.call(f"GET {path}")["value"]) != self.rounds[thread]:
                                raise Failed(f"{machine.name} returns {found} after a write of {self.rounds[thread]}")
                        self.rounds[thread] += 1
                        failures = 0
            except REQUEST_ERRORS as error:
                position, failures = position + 1, failures + 1
                # Only one node is down at a time.
                if not self.fails_over or failures > 1:
                    raise Failed(f"a request of `{self.name}` failed on {machine.name}: {error!r}") from error

    def await_progress(self, rounds: int = 3) -> None:
        """Waits until each thread has completed more rounds. Raises the error of a thread that has failed."""
        targets = [done + rounds for done in self.rounds]
        while any(done < target for done, target in zip(self.rounds, targets, strict=True)):
            for thread in self.threads:
                with contextlib.suppress(TimeoutError):
                    thread.result(0)
            time.sleep(PAUSE_S)

    def finish(self) -> str:
        """Stops the threads, and returns a summary."""
        self.await_progress()
        self.stopped.set()
        for thread in self.threads:
            thread.result()
        return f"all {2 * sum(self.rounds)} requests of `{self.name}` have succeeded"


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failed(f"{what}: expected {expected!r}, found {found!r}")
