"""ZooKeeper requests through every node of a cluster of two releases."""

import contextlib
import socket
import struct
from collections.abc import Callable, Iterator, Sequence

from lib.pyharness.system import Failed

CREATE, GET_DATA, SET_DATA, GET_CHILDREN, AUTH = 1, 4, 5, 8, 100
SEQUENTIAL = 2
TIMEOUT_S = 30


def number(value: int) -> bytes:
    return struct.pack(">i", value)


def sized(data: bytes) -> bytes:
    return number(len(data)) + data


class Session:
    """A session that sends one request at a time, and collects the paths of its events."""

    def __init__(self, endpoint: str, stack: contextlib.ExitStack, resumes: bytes | None = None) -> None:
        host, _, port = endpoint.rpartition(":")
        self.socket = stack.enter_context(socket.create_connection((host, int(port)), TIMEOUT_S))
        self.input = stack.enter_context(self.socket.makefile("rb"))
        self.events: list[bytes] = []
        self.socket.sendall(sized(struct.pack(">iqi", 0, 0, 1000 * TIMEOUT_S) + (resumes or bytes(8) + sized(bytes(16)))))
        self.credentials = self.receive()[8:36]
        if resumes and resumes != self.credentials:
            raise Failed(f"{endpoint} does not resume a ZooKeeper session")

    def receive(self) -> bytes:
        if frame := self.input.read(int.from_bytes(self.input.read(4))):
            return frame
        raise Failed("a node has closed a ZooKeeper connection")

    def call(self, operation: int, path: bytes, arguments: bytes) -> bytes:
        self.socket.sendall(sized(number(1) + number(operation) + sized(path) + arguments))
        while (frame := self.receive()).startswith(number(-1)):
            self.events.append(frame[28:])
        if code := int.from_bytes(frame[12:16], signed=True):
            raise Failed(f"the ZooKeeper operation {operation} on {path!r} failed with {code}")
        return frame[16:]

    def authenticate(self, credentials: bytes) -> None:
        """The request begins with a zero, which has the encoding of an empty path."""
        self.call(AUTH, b"", sized(b"digest") + sized(credentials))

    def create(self, path: bytes, flags: int = 0) -> None:
        self.call(CREATE, path, sized(b"") + number(1) + number(31) + sized(b"world") + sized(b"anyone") + number(flags))


@contextlib.contextmanager
def surviving_sessions(endpoints: Sequence[str]) -> Iterator[None]:
    """Opens a session on each node, and resumes each of them on every node after the block."""
    with contextlib.ExitStack() as stack:
        sessions = [Session(endpoint, stack) for endpoint in endpoints]
        yield
        for session in sessions:
            for endpoint in endpoints:
                Session(endpoint, stack, session.credentials).call(SET_DATA, b"/", sized(b"") + number(-1))


def exercise(endpoints: Sequence[str], parent: bytes, put: Callable[[int, bytes], None]) -> None:
    """Creates, watches, updates and lists children of a new znode. `put` updates a znode through a node's HTTP API."""
    with surviving_sessions(endpoints), contextlib.ExitStack() as stack:
        names: list[bytes] = []
        for index, endpoint in enumerate(endpoints):
            session = Session(endpoint, stack)
            if not names:
                session.create(parent)
            names.append(b"%d" % index)
            child = parent + b"/" + names[-1]
            session.create(b"/", SEQUENTIAL)
            session.create(child)
            session.create(child + b"/below")
            put(index + 1, child + b"/below")
            session.call(SET_DATA, child + b"/below", sized(b"new") + number(1))
            session.call(GET_DATA, child, b"\1")
            session.call(SET_DATA, child, sized(b"new") + number(0))
            found = session.call(GET_DATA, child, b"\0")[:7], session.call(GET_CHILDREN, parent, b"\0"), session.events
            if found != (sized(b"new"), number(len(names)) + b"".join(map(sized, names)), [child]):
                raise Failed(f"{endpoint} returns the wrong data, children or events: {found}")
