"""The part of HTTP/1.1 that the clients and the nodes use."""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator

BROKEN = (OSError, asyncio.IncompleteReadError)


@dataclasses.dataclass
class Message:
    """A request or a response. The body of a stream stays in its connection."""

    line: str
    headers: dict[str, str]
    body: bytes = b""

    @property
    def status(self) -> int:
        return int(self.line.split()[1])

    @property
    def is_stream(self) -> bool:
        return "transfer-encoding" in self.headers

    @property
    def is_envelope(self) -> bool:
        return self.headers.get("content-type") == "application/vnd.caucus.envelope"

    def encode(self, **headers: str) -> bytes:
        fields = "".join(f"{name}: {value}\r\n" for name, value in (self.headers | headers).items())
        return f"{self.line}\r\n{fields}\r\n".encode() + self.body


async def read_message(reader: asyncio.StreamReader) -> Message:
    line, *fields = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    headers = {name.lower(): value.strip() for name, _, value in (field.partition(":") for field in fields)}
    headers.pop("connection", None)
    return Message(line, headers, await reader.readexactly(int(headers.get("content-length", 0))))


async def read_lines(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """Yields the lines of a chunked body."""
    rest = b""
    while size := int(await reader.readuntil(b"\r\n"), 16):
        *lines, rest = (rest + (await reader.readexactly(size + 2))[:-2]).split(b"\n")
        for line in lines:
            yield line + b"\n"
    if rest:
        yield rest


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


@contextlib.asynccontextmanager
async def exchange(endpoint: str, request: Message) -> AsyncIterator[tuple[Message, asyncio.StreamReader]]:
    """Sends a request on a new connection, which a cancellation closes."""
    reader, writer = await asyncio.open_connection(*endpoint.split(":"))
    with contextlib.closing(writer):
        writer.write(request.encode(connection="close"))
        yield await read_message(reader), reader
