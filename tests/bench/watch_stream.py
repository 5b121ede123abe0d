"""A minimal gRPC client of etcd's Watch service, so that the benchmarks need only the standard library."""

import socket
import struct
from collections.abc import Iterable
from typing import Any

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE = 4
FRAME_BYTES = 16_384
# The client has no flow control: its requests fit the default window, and its own window outlasts a run.
SEND_WINDOW_BYTES = 65_535
RECEIVE_WINDOW_BYTES = 1 << 30
MESSAGE_HEAD = struct.Struct(">BI")


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def short(data: bytes) -> bytes:
    """Prefixes a length, which has the same encoding in HPACK and in protobuf if it is small."""
    assert len(data) < 127
    return bytes([len(data)]) + data


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def create_request(key: str, range_end: str = "", start_revision: int = 0) -> bytes:
    """Encodes a `WatchRequest` with a `create_request`."""
    end = b"\x12" + short(range_end.encode()) if range_end else b""
    return b"\x0a" + short(b"\x0a" + short(key.encode()) + end + b"\x18" + varint(start_revision))


def decode(message: bytes) -> dict[int, list[Any]]:
    """Returns the values of a protobuf message by field number. etcd uses only varints and length-delimited fields."""
    fields: dict[int, list[Any]] = {}
    offset = 0

    def number() -> int:
        nonlocal offset
        value = shift = 0
        while True:
            byte = message[offset]
            offset, value, shift = offset + 1, value | (byte & 127) << shift, shift + 7
            if byte < 128:
                return value

    while offset < len(message):
        tag, value = number(), number()
        is_delimited = tag & 7 == 2
        fields.setdefault(tag >> 3, []).append(message[offset:offset + value] if is_delimited else value)
        offset += value if is_delimited else 0
    return fields


class WatchStream:
    """An HTTP/2 connection with one stream, which sends all of its requests at the start."""

    def __init__(self, endpoint: str, requests: Iterable[bytes], timeout_s: float, token: str = "") -> None:
        fields = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.Watch/Watch", ":authority": endpoint,
                  "content-type": "application/grpc", "te": "trailers"} | ({"token": token} if token else {})
        block = b"".join(b"\0" + short(name.encode()) + short(value.encode()) for name, value in fields.items())
        host, port = endpoint.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.input, self.data = bytearray(), bytearray()
        body = b"".join(MESSAGE_HEAD.pack(0, len(request)) + request for request in requests)
        assert len(body) <= SEND_WINDOW_BYTES
        self.socket.sendall(b"".join([
            PREFACE, frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, RECEIVE_WINDOW_BYTES)),
            frame(WINDOW_UPDATE, 0, 0, RECEIVE_WINDOW_BYTES.to_bytes(4)), frame(HEADERS, END_HEADERS, 1, block),
            *(frame(DATA, 0, 1, body[start:start + FRAME_BYTES]) for start in range(0, len(body), FRAME_BYTES))]))

    def receive(self) -> bytes:
        """Returns the next `WatchResponse`. The stream remains usable after a `TimeoutError`."""
        while len(self.data) < (end := MESSAGE_HEAD.size + int.from_bytes(self.data[1:MESSAGE_HEAD.size])):
            self.read_frame()
        message = bytes(self.data[MESSAGE_HEAD.size:end])
        del self.data[:end]
        return message

    def read_frame(self) -> None:
        while len(self.input) < (end := 9 + int.from_bytes(self.input[:3])):
            if not (received := self.socket.recv(FRAME_BYTES)):
                raise ConnectionError("the node has closed the connection")
            self.input += received
        kind, flags, payload = self.input[3], self.input[4], bytes(self.input[9:end])
        del self.input[:end]
        if kind == DATA:
            self.data += payload
        elif kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
            raise ConnectionError("the node has refused or ended the watch")
        elif kind in {SETTINGS, PING} and not flags & ACK:
            self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
