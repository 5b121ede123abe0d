"""Single HTTP exchanges with one endpoint. Only this module and the resolver use aiohttp."""

import asyncio
import io
import json
import logging
import os
import socket
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import aiohttp
from yarl import URL

from caucus._encoding import Fields
from caucus._options import TlsFiles
from caucus._process import FORKED
from caucus._request import Request
from caucus._resolver import Resolver
from caucus.errors import ClosedError, ServerError, TLSError, TransportError, from_problem

MESSAGE_BYTES_MAX = 64 << 20
REVISION_BYTES_MAX = 512 << 20
"""The size of the fragments of one revision. JSON escapes can make a deletion of 64 MiB six times as large."""
_LAPSED = "the token is invalid or has expired"
"""The detail of `not_signed_in` for a request whose user has changed meanwhile. Wrong credentials have another."""
_ENVELOPE = "application/vnd.caucus.envelope"
_FOREIGN_DETAIL_MAX = 200
_TARGET_BYTES_MAX = 65534
"""A node rejects a longer path and query without an explanation, or closes the connection."""
STREAMED_BYTES_MIN = 1 << 20
_DRAINED_BYTES_MAX = 4 << 20
"""A node that rejects a longer body closes the connection, so its error reaches only a client that has not sent the body."""
_TCP_KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPALIVE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 3}
"""With these options, an idle connection to a dead machine fails after 5 s. macOS names the idle time `TCP_KEEPALIVE`.

`TCP_USER_TIMEOUT` stays unset, because it would also end a connection to a live node that has stopped reading.
"""


@dataclass
class Delivery:
    """The progress of one attempt. An attempt without a connection has sent nothing."""

    avoids_pool: bool = False
    """Whether the attempt needs a new connection, because the pooled ones may be silent."""
    is_connected: bool = False
    received: float | None = None
    """The monotonic time at which a part of the response last arrived."""
    has_heartbeat: bool = False
    on_heartbeat: Callable[[], None] | None = None


_delivery: ContextVar[Delivery] = ContextVar("delivery")


def _keepalive_socket(address: aiohttp.AddrInfoType) -> socket.socket:
    """Creates a socket with the TCP keepalive options that the platform supports."""
    created = socket.socket(*address[:3])
    with suppress(OSError):
        created.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _TCP_KEEPALIVE.items():
        with suppress(AttributeError, OSError):
            created.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return created


class _Connector(aiohttp.TCPConnector):
    async def connect(self, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        connection = await super().connect(*args, **kwargs)
        _delivery.get().is_connected = True
        return connection


@contextmanager
def _translated(context: str, is_write: bool, delivery: Delivery | None = None) -> Iterator[None]:
    try:
        yield
    except (aiohttp.ClientError, OSError) as cause:
        # With TLS 1.3, the server's rejection of a client certificate arrives as an alert after the handshake.
        is_tls = isinstance(cause, aiohttp.ClientSSLError) or "_ALERT_" in str(cause)
        reason = str(cause) or type(cause).__name__
        if "IP address mismatch" in reason:
            reason += "; the subjectAltName must list the address with `IP:`, not with `DNS:`"
        error = (TLSError if is_tls else TransportError)(f"{context} failed: {reason}")
        if is_write and not is_tls and (delivery is None or delivery.is_connected):
            error.outcome = "unknown"
        raise error from cause


class Response:
    """A response whose body has not been read yet."""

    def __init__(self, inner: aiohttp.ClientResponse, context: str, is_write: bool, delivery: Delivery) -> None:
        self.endpoint = 0
        """The index of the configured endpoint, which the transport sets."""
        self.context = context
        self.status = inner.status
        self._inner = inner
        self._enclosed_headers: list[tuple[str, str]] | None = None
        self._delivery = delivery
        self._is_write = is_write
        self._buffer = bytearray()
        self._fragments: list[Fields] = []
        self._fragment_bytes = 0

    def header(self, name: str) -> str:
        return next(iter(self._header_values(name)), "")

    def warnings(self) -> list[str]:
        return self._header_values("Caucus-Warning")

    def _header_values(self, name: str) -> list[str]:
        if self._enclosed_headers is None:
            return self._inner.headers.getall(name, [])
        return [value for found, value in self._enclosed_headers if found == name.lower()]

    async def open_envelope(self) -> None:
        """Skips the heartbeats of an envelope. This object then stands for the enclosed response."""
        try:
            while not (line := await self._next_line()):
                self._delivery.has_heartbeat = True
                if self._delivery.on_heartbeat:
                    self._delivery.on_heartbeat()
            head = self._parse(line)
            self.status, self._enclosed_headers = int(head["status"]), [(name, value) for name, value in head["headers"]]
        except (KeyError, TypeError, ValueError) as error:
            raise self._invalid("the envelope is invalid") from error
        finally:
            if self._enclosed_headers is None:
                self.close()

    def close(self) -> None:
        """Closes the connection, unless it has returned to the pool at the end of the body."""
        self._inner.close()

    async def _fill(self) -> bool:
        with _translated(self.context, self._is_write):
            chunk = await self._inner.content.readany()
        self._delivery.received = time.monotonic()
        self._buffer += chunk
        if len(self._buffer) > MESSAGE_BYTES_MAX:
            raise self._unreadable(f"the response exceeds {MESSAGE_BYTES_MAX} bytes")
        return bool(chunk)

    def _invalid(self, reason: str) -> TransportError:
        error = TransportError(f"{self.context} failed: {reason}")
        error.outcome = "unknown" if self._is_write else "not_applied"
        return error

    def _unreadable(self, reason: str) -> TransportError:
        """Returns the error for a message beyond the limits of this client. Every node would send the same message."""
        error = self._invalid(reason)
        error.transient = False
        return error

    def _parse(self, text: bytes | bytearray) -> Fields:
        try:
            message = json.loads(text)
        except json.JSONDecodeError as error:
            raise self._invalid(f"the response is not valid JSON: {error}") from error
        except (ValueError, RecursionError) as error:
            raise self._unreadable(f"the response cannot be parsed: {error}") from error
        if not isinstance(message, dict):
            raise self._invalid("the response is not a JSON object")
        return message

    async def read(self) -> bytes:
        try:
            while await self._fill():
                pass
            return bytes(self._buffer)
        finally:
            self.close()

    async def json(self) -> Fields:
        """Returns the body, with the field `warnings` if the server sent any. An empty body has only its `revision`."""
        body, revision, warnings = await self.read(), self.header("Caucus-Revision"), self.warnings()
        fields = self._parse(body) if body else {"revision": int(revision)} if revision.isdecimal() else {}
        return fields | {"warnings": warnings} if warnings else fields

    async def next_message(self) -> Fields:
        """Returns the next message. A fragment counts as a heartbeat, and the last one has all changes of its revision."""
        line = await self._next_line()
        message = self._parse(line)
        if message.get("event") != "changes" or not (message.get("more") or self._fragments):
            return message
        self._fragment_bytes += len(line)
        if self._fragment_bytes > REVISION_BYTES_MAX:
            raise self._unreadable(f"revision {message['revision']} exceeds {REVISION_BYTES_MAX} bytes")
        self._fragments += message["changes"]
        if message.get("more"):
            return {"event": "alive"}
        message["changes"], self._fragments, self._fragment_bytes = self._fragments, [], 0
        return message

    async def _next_line(self) -> bytearray:
        """Returns the next line of a stream. The line reader of aiohttp has a limit below the size of a value."""
        searched = 0
        while (end := self._buffer.find(b"\n", searched)) < 0:
            searched = len(self._buffer)
            if not await self._fill():
                raise self._invalid("the server closed the stream")
        line = self._buffer[:end]
        del self._buffer[: end + 1]
        return line

    async def error(self) -> ServerError:
        status, body = self.status, await self.read()
        problem = self._parse(body) if self.header("Content-Type").lower().startswith("application/problem+json") else {}
        if "code" not in problem:
            # The response comes from an intermediary, such as a proxy that has lost its backend.
            problem = {
                "code": f"http_{status}",
                "detail": body[:_FOREIGN_DETAIL_MAX].decode(errors="replace").strip() or self._inner.reason or "",
                "retryable": status >= 500 or status == 429,
                "outcome": "unknown" if self._is_write and status >= 500 else "not_applied",
            }
        error = from_problem(self.context, problem | {"status": status})
        retry_after = self.header("Retry-After")
        error.retry_after = float(retry_after) if retry_after.isdecimal() else 0.0
        return error


def _new_session(force_close: bool) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        # With a connection limit, watches and waiting locks could starve the keepalives.
        connector=_Connector(limit=0, resolver=Resolver(), socket_factory=_keepalive_socket, force_close=force_close),
        # The default timeout would end every stream after five minutes.
        timeout=aiohttp.ClientTimeout(total=None),
        cookie_jar=aiohttp.DummyCookieJar(),
        # This setting ignores the proxy variables and `.netrc`.
        trust_env=False,
    )


async def _closing(pooled: aiohttp.ClientSession, unpooled: aiohttp.ClientSession) -> AsyncGenerator[None]:
    """Closes the sessions of a client that was not closed, because asyncio finalizes this generator before its loop ends."""
    async with pooled, unpooled:
        yield


class Pool:
    """The connections to all endpoints. They belong to the process and the event loop of the first request."""

    def __init__(self, bases: list[str], headers: dict[str, str], tls: TlsFiles | None) -> None:
        self.bases = bases
        self.is_closed = False
        self._headers = headers
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None

    @property
    def is_inherited(self) -> bool:
        return self._session is not None and os.getpid() != self._pid

    def check_owner(self) -> None:
        if self.is_inherited:
            raise ClosedError(FORKED)
        if self._session is not None and not self.is_closed and asyncio.get_running_loop() is not self._loop:
            raise ClosedError("the client belongs to another event loop; create an `AsyncClient` in each loop")

    async def _open_session(self, avoids_pool: bool) -> aiohttp.ClientSession:
        self.check_owner()
        if self.is_closed or (self._session is not None and self._session.closed):
            raise ClosedError("the client is closed")
        if self._session is None:
            self._pid: int = os.getpid()
            self._loop: asyncio.AbstractEventLoop = asyncio.get_running_loop()
            self._session = _new_session(force_close=False)
            self._unpooled: aiohttp.ClientSession = _new_session(force_close=True)
            self._closer = _closing(self._session, self._unpooled)
            await anext(self._closer)
        return self._unpooled if avoids_pool else self._session

    async def begin(
        self, base: str, request: Request, learn: Callable[[str], None] | None = None, delivery: Delivery | None = None
    ) -> Response:
        """Sends a request and returns the successful response, or raises the error that the server returned.

        `learn` receives the node hint of either.
        """
        context, target = f"{request} at {base}", request.target()
        if len(target) > _TARGET_BYTES_MAX:
            detail = "a key, a name or a parameter is too long for a URL; a key may have at most 4096 bytes"
            raise from_problem(context, {"code": "http_414", "status": 414, "detail": detail})
        delivery = delivery or Delivery()
        _delivery.set(delivery)

        # aiohttp resends a PUT or a DELETE after a disconnect, and would then report a request that may have been applied
        # as a refused connection. It does not resend after an exception of another type.
        async def without_retry(sent: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
            with _translated(context, request.is_write, delivery):
                return await handler(sent)

        body, headers = request.content()
        session = await self._open_session(delivery.avoids_pool)
        with _translated(context, request.is_write, delivery):
            inner = await session.request(
                request.method,
                # `encoded` disables the normalization of escapes and dot segments.
                URL(base + target, encoded=True),
                # aiohttp warns about large `bytes`, which it would write in one piece.
                data=body if body is None or len(body) < STREAMED_BYTES_MIN else io.BytesIO(body),
                headers=self._headers | headers,
                allow_redirects=False,
                expect100=len(body or b"") > _DRAINED_BYTES_MAX,
                ssl=self._tls.context() if self._tls else True,
                middlewares=(without_retry,),
            )
        delivery.received = time.monotonic()
        response = Response(inner, context, request.is_write, delivery)
        if inner.status == 202 and inner.content_type == _ENVELOPE:
            await response.open_envelope()
        if learn and (hint := response.header("Caucus-Hint")):
            learn(hint)
        if response.status >= 300:
            error = await response.error()
            # A retry presents the password or the certificate again, but a token stays invalid.
            has_token = self._headers.get("Authorization", "").startswith("Bearer ")
            error.transient |= error.code == "not_signed_in" and _LAPSED in error.detail and not has_token
            raise error
        for warning in response.warnings():
            logging.getLogger("caucus").warning("%s: %s", request, warning)
        return response

    async def close(self) -> None:
        self.is_closed = True
        if self._session is not None and not self._session.closed:
            await self._session.close()
            await self._closer.aclose()
