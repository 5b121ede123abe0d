"""An HTTP client that sends puts in bursts, so that both it and the nodes need little CPU time.

Its retries follow the client libraries: the same idempotency key, the next endpoint, and 10 s in total.
"""

import dataclasses
import json
import re
import socket
import time
import urllib.parse
from collections.abc import Sequence

TIMEOUT_S = 10
ATTEMPT_TIMEOUT_S = 5
SERVER_TIMEOUT_S = 4
PAUSE_S_MIN, PAUSE_S_MAX = 0.1, 2
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)


@dataclasses.dataclass(slots=True)
class Put:
    request: bytes
    # The body of the successful response.
    response: bytes = b""
    error: str = ""
    is_final: bool = False

    def revision(self) -> int:
        return int(json.loads(self.response)["revision"])


def request_head(key: str, value_bytes: int) -> bytes:
    """Returns a request up to the value of its last header, the idempotency key."""
    return (f"PUT /v1/kv/{urllib.parse.quote(key, safe='')} HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n"
            f"Content-Length: {value_bytes}\r\nCaucus-Timeout: {SERVER_TIMEOUT_S}\r\nIdempotency-Key: ").encode()


def receive(connection: socket.socket, put: Put, deadline: float) -> None:
    data = b""
    while True:
        connection.settimeout(max(0, deadline - time.monotonic()))
        if not (chunk := connection.recv(4096)):
            raise ConnectionError("the node closed the connection")
        data += chunk
        head, separator, body = data.partition(b"\r\n\r\n")
        if separator and (length := CONTENT_LENGTH.search(head)) and len(body) >= int(length[1]):
            break
    if head.startswith(b"HTTP/1.1 2"):
        put.response, put.is_final = body, True
    else:
        put.error, put.is_final = body.decode(errors="replace"), not re.search(rb'"retryable": ?true', body)


class BurstClient:
    """Sends each put of a burst on its own connection."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.endpoints, self.current = endpoints, 0
        self.connections: list[socket.socket] = []
        self.retries = 0

    def close(self, kept: int = 0) -> None:
        while len(self.connections) > kept:
            self.connections.pop().close()

    def attempt(self, puts: list[Put], endpoint: int, deadline: float) -> None:
        self.close(len(puts) if endpoint == self.current else 0)
        self.current = endpoint
        host, port = self.endpoints[endpoint].split(":")
        try:
            while len(self.connections) < len(puts):
                self.connections.append(socket.create_connection((host, int(port)), max(0, deadline - time.monotonic())))
            for connection, put in zip(self.connections, puts, strict=True):
                connection.sendall(put.request)
            for connection, put in zip(self.connections, puts, strict=True):
                receive(connection, put, deadline)
        except OSError as error:
            self.close()
            for put in puts:
                put.error = put.error or repr(error)

    def send(self, puts: list[Put], endpoint: int) -> None:
        """Returns when each put has succeeded or has failed after its retries."""
        deadline, failures, count = time.monotonic() + TIMEOUT_S, 0, len(self.endpoints)
        while True:
            self.attempt(puts, (endpoint + failures) % count, min(deadline, time.monotonic() + ATTEMPT_TIMEOUT_S))
            puts, failures = [put for put in puts if not put.is_final], failures + 1
            pause_s = 0 if failures % count else min(PAUSE_S_MIN * 2 ** (failures // count), PAUSE_S_MAX)
            if not puts or time.monotonic() + pause_s + PAUSE_S_MIN >= deadline:
                return
            self.retries += len(puts)
            time.sleep(pause_s)
