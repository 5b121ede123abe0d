"""Requests without credentials, in every protocol of the client ports."""

import base64
import contextlib
import functools
import socket
import struct
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Self

from lib.pyharness.site import CLIENT_PORT, ZOOKEEPER_PORT, Machine, unverified_tls
from lib.pyharness.system import REQUEST_ERRORS, Failed
from suites.secure_start.clients import Client

KEY = "/probe"
ENCODED_KEY = base64.b64encode(KEY.encode()).decode()
PAUSE_S = 0.1
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY = 0, 1, 3, 4, 7
END_STREAM, END_HEADERS = 1, 4
CREATE, GET_CHILDREN = 1, 8
SEQUENTIAL, ALL_PERMISSIONS = 2, 31

# Returns whether the node has served the request.
type Probe = Callable[[Client, Machine], bool]


def http_request(request: str, body: object, client: Client, machine: Machine) -> bool:
    with client.connect(machine) as connection, connection.ask(request, body) as response:
        # The gateway reports the denial of a watch inside its stream.
        return response.status < 300 and (not request.endswith("/v3/watch") or is_created(response.readline()))


def is_created(line: bytes) -> bool:
    return b'"created":true' in line and b'"canceled":true' not in line


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def grpc_call(method: str, client: Client, machine: Machine) -> bool:
    """Sends a request of etcd whose only field is the key. Only a successful call returns a message."""
    fields = {":method": "POST", ":scheme": "https" if client.context else "http", ":path": f"/etcdserverpb.{method}",
              ":authority": f"{machine.address}:{CLIENT_PORT}", "content-type": "application/grpc", "te": "trailers"}
    headers = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items()).encode()
    message = bytes([0x0A, len(KEY)]) + KEY.encode()
    with client.open(machine, CLIENT_PORT, "h2") as connection, connection.makefile("rb") as stream:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(HEADERS, END_HEADERS, 1, headers)
                           + frame(DATA, END_STREAM, 1, struct.pack(">BI", 0, len(message)) + message))
        while len(head := stream.read(9)) == 9 and head[0] == 0:
            kind, flags, payload = head[3], head[4], stream.read(int.from_bytes(head[:3]))
            if kind in (DATA, RST_STREAM, GOAWAY) or (kind == HEADERS and flags & END_STREAM):
                return kind == DATA and payload.startswith(b"\0")
    return False


def sized(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def zookeeper_call(operation: int, arguments: bytes, client: Client, machine: Machine) -> bool:
    """Opens a session, and sends one request for the root znode."""
    def exchange(connection: socket.socket, request: bytes) -> bytes:
        connection.sendall(sized(request))
        return connection.recv(1 << 16)

    with client.open(machine, ZOOKEEPER_PORT) as connection:
        exchange(connection, struct.pack(">iqiq", 0, 0, 4000, 0) + sized(bytes(16)))
        response = exchange(connection, struct.pack(">ii", 1, operation) + sized(b"/") + arguments)
        return response[4:8] == (1).to_bytes(4) and response[16:20] == bytes(4)


HTTP_REQUESTS = {
    f"PUT /v1/kv/{KEY}": 1,
    "GET /v1/kv?prefix=/": None,
    "GET /v1/watch?prefix=/": None,
    "GET /v1/backup": None,
    "GET /v1/cluster": None,
    "POST /v1/leases": {"ttl": 5},
    "PUT /v1/users/root": {"password": "chosen-by-a-probe", "roles": ["root"]},
    "POST /v3/kv/put": {"key": ENCODED_KEY},
    "POST /v3/kv/range": {"key": ENCODED_KEY},
    "POST /v3/watch": {"create_request": {"key": ENCODED_KEY}},
    "POST /v3/auth/user/add": {"name": "probe", "password": "chosen-by-a-probe"},
}
CLIENT_PROBES: dict[str, Probe] = {
    **{request: functools.partial(http_request, request, body) for request, body in HTTP_REQUESTS.items()},
    **{f"gRPC {method}": functools.partial(grpc_call, method) for method in ("KV/Put", "KV/Range")}}
OPEN_ACL = struct.pack(">ii", 1, ALL_PERMISSIONS) + sized(b"world") + sized(b"anyone")
ZOOKEEPER_PROBES: dict[str, Probe] = {
    "ZooKeeper create": functools.partial(zookeeper_call, CREATE, sized(b"") + OPEN_ACL + SEQUENTIAL.to_bytes(4)),
    "ZooKeeper getChildren": functools.partial(zookeeper_call, GET_CHILDREN, b"\0")}


def served(client: Client, machine: Machine, probes: dict[str, Probe]) -> list[str]:
    """Returns the names of the probes that the node has served."""
    names = []
    for name, probe in probes.items():
        with contextlib.suppress(*REQUEST_ERRORS):
            names += [name] * probe(client, machine)
    return names


def check_control(client: Client, machine: Machine, probes: dict[str, Probe]) -> None:
    """A client with full access must get all probes served. A refusal would otherwise prove nothing."""
    if refused := set(probes) - set(served(client, machine, probes)):
        raise Failed(f"{machine.name} refuses these probes even to a client with full access: {sorted(refused)}")


def check_closed(machine: Machine, probes: dict[str, Probe]) -> None:
    for transport, client in (("plaintext", Client()), ("TLS", Client(unverified_tls()))):
        if names := served(client, machine, probes):
            raise Failed(f"{machine.name} has served a client without credentials over {transport}: {names}")


class Probing:
    """Repeats the probes in the background, with one thread for each port."""

    def __init__(self, targets: Sequence[tuple[Machine, dict[str, Probe]]]) -> None:
        self.targets = targets
        self.stopped = threading.Event()
        self.pool = ThreadPoolExecutor(len(targets))

    def __enter__(self) -> Self:
        self.threads = [self.pool.submit(self.run, *target) for target in self.targets]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.pool.shutdown()

    def run(self, machine: Machine, probes: dict[str, Probe]) -> None:
        while not self.stopped.wait(PAUSE_S):
            check_closed(machine, probes)
        check_closed(machine, probes)

    def finish(self) -> None:
        """Each thread completes one more round."""
        self.stopped.set()
        for thread in self.threads:
            thread.result()
