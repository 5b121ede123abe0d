"""Failover and retries across the endpoints of a cluster: the section "Failover" in `docs/reference/clients.md`."""

import asyncio
import logging
import math
import random
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from caucus import _clock
from caucus._encoding import Fields
from caucus._heartbeat import BlockingCall
from caucus._hints import REQUEST_TIMEOUT, Hints, Target, number
from caucus._http import Delivery, Pool, Response
from caucus._liveness import ANY_GROUP, FRESH, PROBE_TIMEOUT, Liveness
from caucus._process import pinned_in_children
from caucus._request import Request
from caucus._tasks import cancel
from caucus.errors import CaucusError, LimitError, NotFoundError, RequestTimeoutError, ServerError, TLSError, TransportError

log = logging.getLogger("caucus")

TIMEOUT_DEFAULT = 10.0
CONCURRENT_REQUESTS_MAX = 128
"""Further requests wait within their timeout. Keepalives, streams and blocking requests are exempt."""
_PAUSE_MIN = 0.1
_PAUSE_MAX = 2.0
_SERVER_TIMEOUT_MAX = 60.0


def backoff(failures: int) -> float:
    """Returns an exponential delay with jitter."""
    return min(_PAUSE_MIN * 2.0 ** min(failures, 10), _PAUSE_MAX) * random.uniform(0.5, 1)


def overload_pause(error: CaucusError) -> float:
    """Returns `Retry-After` plus up to half of it, so that refused clients return apart. Other errors return 0."""
    is_refusal = isinstance(error, LimitError) or (isinstance(error, ServerError) and error.code == "busy")
    return error.retry_after * random.uniform(1, 1.5) if is_refusal else 0


def _is_group_unavailable(error: CaucusError) -> bool:
    return isinstance(error, ServerError) and error.code in ("unavailable", "deadline")


def _server_timeout(timeout: float) -> float:
    """Returns the server's timeout for one attempt, which leaves time for an attempt at another node."""
    return min(timeout * 0.4, _SERVER_TIMEOUT_MAX)


def _attempt_timeout(timeout: float) -> float:
    """An attempt that outlasts the server's timeout has lost its connection."""
    return _server_timeout(timeout) * 1.25


def _with_timeout(request: Request, timeout: float, remaining: float = math.inf) -> Request:
    """The server's timeout never exceeds the time for which the client still waits."""
    seconds = max(min(_server_timeout(timeout), remaining), 0.001)
    return replace(request, headers=request.headers | {"Caucus-Timeout": f"{seconds:.3f}"})


async def _unread(response: Response) -> Response:
    return response


def _timed_out(request: Request, base: str, started: float, is_sent: bool) -> RequestTimeoutError:
    error = RequestTimeoutError(f"{request} at {base} failed: no response in {time.monotonic() - started:.1f} s")
    error.outcome = "unknown" if is_sent and request.is_write else "not_applied"
    return error


async def unless_absent[T](response: Awaitable[T]) -> T | None:
    """Returns `None` if the object does not exist."""
    try:
        return await response
    except NotFoundError as error:
        # These codes report an unknown route, and not a missing object.
        if error.code in ("not_found", "http_404"):
            raise
        return None


class Transport:
    """Sends requests to the current endpoint, and owns the background tasks of a client."""

    def __init__(self, pool: Pool, timeout: float, hints: Hints, wait_for_cluster: bool = False) -> None:
        self.pool = pool
        self.timeout = timeout
        self.liveness = Liveness(pool)
        self._hints = hints
        self._current = 0
        self._awaits_cluster = wait_for_cluster
        self._slots = asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
        self._tasks: set[asyncio.Task[None]] = set()
        self.keepalives: set[asyncio.Task[None]] = set()
        pinned_in_children.add(self)

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a task until it ends or the client closes."""
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.pool.is_closed:
            task.cancel()
        return task

    def spawn_keepalive(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Like `spawn`, for a task that must continue when the application drops the client."""
        task = self.spawn(coroutine)
        self.keepalives.add(task)
        task.add_done_callback(self.keepalives.discard)
        return task

    async def close(self) -> None:
        if self.pool.is_inherited:
            return
        self.pool.is_closed = True
        await cancel(list(self._tasks))
        await self.pool.close()

    def leave(self, endpoint: int) -> None:
        """Switches to the next endpoint, unless a concurrent request has already switched."""
        self._hints.suspend(self._hints.configured[endpoint], time.monotonic())
        if self._current == endpoint:
            self._current = (endpoint + 1) % len(self.pool.bases)

    async def await_cluster(self, until: float = math.inf) -> None:
        """With `wait_for_cluster`, waits until a node has been ready once. `until` never shortens the timeout."""
        count, failures, tls_failures = len(self.pool.bases), 0, 0
        until = max(until, time.monotonic() + self.timeout)
        while self._awaits_cluster:
            endpoint, seconds = self._current, min(_attempt_timeout(self.timeout), until - time.monotonic())
            try:
                await self._attempt(endpoint, Request("GET", ANY_GROUP), Response.read, seconds)
            except (TransportError, ServerError) as error:
                failures, tls_failures = failures + 1, tls_failures + 1 if isinstance(error, TLSError) else 0
                if tls_failures == count:
                    raise
                # A lower status comes from a proxy that hides the route, or from a limit.
                if not isinstance(error, ServerError) or error.status >= 500:
                    self.leave(endpoint)
                    pause = backoff(failures // count) if failures % count == 0 else 0
                    if time.monotonic() + pause >= until:
                        raise
                    log.log(logging.WARNING if failures <= count else logging.DEBUG, "%s; waiting for the cluster", error)
                    await asyncio.sleep(pause)
                    continue
            self._awaits_cluster = False

    async def send(self, request: Request) -> Fields:
        return await self.receive(request, Response.json)

    async def receive[T](self, request: Request, read: Callable[[Response], Awaitable[T]]) -> T:
        if self._awaits_cluster and request.awaits_cluster:
            await self.await_cluster()
        deadline = time.monotonic() + self.timeout + request.remaining_wait()
        if request.wait_until is not None:
            call = BlockingCall(self.pool, request.is_queued)
            try:
                return await self._retry(request, read, deadline, call)
            finally:
                await call.close()
        try:
            async with asyncio.timeout(self.timeout):
                await self._slots.acquire()
        except TimeoutError:
            raise RequestTimeoutError(f"{request} failed: {CONCURRENT_REQUESTS_MAX} other requests are in flight") from None
        try:
            return await self._retry(request, read, deadline)
        finally:
            self._slots.release()

    async def find(self, request: Request) -> Fields | None:
        """Like `send`, but returns `None` if the object does not exist."""
        return await unless_absent(self.send(request))

    def endpoints(self) -> list[int]:
        """Returns all endpoints, starting with the current one."""
        return [(self._current + offset) % len(self.pool.bases) for offset in range(len(self.pool.bases))]

    async def send_once(self, endpoint: int, request: Request) -> Fields:
        return await self._attempt(
            endpoint, _with_timeout(request, self.timeout), Response.json, _attempt_timeout(self.timeout)
        )

    async def open(self, request: Request) -> Response:
        """Opens a stream."""
        if request.awaits_cluster:
            await self.await_cluster()
        return await self._retry(request, _unread, time.monotonic() + self.timeout)

    async def _retry[T](
        self, request: Request, read: Callable[[Response], Awaitable[T]], deadline: float, call: BlockingCall | None = None
    ) -> T:
        count, failures, tls_failures = len(self.pool.bases), 0, 0
        unknown: CaucusError | None = None
        while True:
            endpoint, hinted = self._current, self._hints.route(request.key)
            if hinted is self._hints.configured[endpoint]:
                hinted = None
            remaining = min(deadline - time.monotonic(), REQUEST_TIMEOUT if hinted else math.inf)
            # A stream uses its timeout after the deadline of its opening.
            request = _with_timeout(request, self.timeout, math.inf if read is _unread else remaining)
            try:
                if hinted:
                    return await self._hinted_attempt(hinted, request, read, remaining)
                if unknown and request.is_destructive and not await self._records_responses(endpoint, deadline):
                    break
                seconds = min(deadline - time.monotonic(), _attempt_timeout(self.timeout) + request.attempt_wait())
                return await self._attempt(endpoint, request, read, seconds, call=call)
            except CaucusError as error:
                unknown = error if error.outcome == "unknown" else unknown
                error.outcome = "unknown" if unknown else "not_applied"
                if not error.transient:
                    raise
                if request.has_replaceable_key and not unknown and _is_group_unavailable(error):
                    request.once()
                if hinted and (isinstance(error, TransportError) or (isinstance(error, ServerError) and error.status >= 500)):
                    self._hints.suspend(hinted, time.monotonic())
                    if time.monotonic() >= deadline:
                        raise
                    log.debug("%s; retrying at the current endpoint", error)
                    continue
                failures += 1
                tls_failures = tls_failures + 1 if isinstance(error, TLSError) else 0
                # A failover must not evade a rate limit, which each node enforces separately.
                is_limited = isinstance(error, LimitError)
                if not (is_limited or hinted):
                    self.leave(endpoint)
                pause = max(error.retry_after, backoff(failures // count)) if is_limited or failures % count == 0 else 0
                is_misconfigured = tls_failures == count and not self.liveness.has_responded
                pause_max = deadline - time.monotonic() - min(_PAUSE_MIN, self.timeout / 10)
                if is_misconfigured or pause >= pause_max:
                    raise
                # An overloaded cluster needs a pause after every refusal. That pause never costs a request its next attempt.
                if pause < (longer := overload_pause(error)) < pause_max:
                    pause = longer
                log.debug("%s; retrying in %.2f s", error, pause)
            await asyncio.sleep(pause)
        raise unknown

    async def _records_responses(self, endpoint: int, deadline: float) -> bool:
        """Whether a node reports that it recognizes the retry of a recorded write."""

        async def read(response: Response) -> bool:
            await response.read()
            return response.header("Caucus-Idempotency") == "full"

        seconds = min(deadline - time.monotonic(), _attempt_timeout(self.timeout))
        try:
            return await self._attempt(endpoint, Request("GET", "/healthz"), read, seconds)
        except ServerError as error:
            if error.transient:
                raise
            # A proxy hides the route.
            return False

    async def _attempt[T](
        self,
        endpoint: int,
        request: Request,
        read: Callable[[Response], Awaitable[T]],
        seconds: float,
        probe: bool = True,
        call: BlockingCall | None = None,
    ) -> T:
        started, delivery, target = time.monotonic(), Delivery(), self._hints.configured[endpoint]

        async def exchange() -> T:
            response = await self.pool.begin(target.base, request, partial(self._learn, target, request), delivery)
            response.endpoint = endpoint
            self.liveness.record(endpoint)
            return await read(response)

        try:
            async with self.liveness.limit(endpoint, seconds):
                # A frozen node executes a buffered write when it resumes, so a write goes only to a node that responds.
                if probe and request.is_write and await self.liveness.is_unresponsive(endpoint):
                    raise TimeoutError
                return await (call.attempt(target.base, exchange(), delivery) if call else exchange())
        except ServerError:
            self.liveness.record(endpoint)
            raise
        except TimeoutError:
            raise _timed_out(request, self.pool.bases[endpoint], started, delivery.is_connected) from None

    async def _hinted_attempt[T](
        self, target: Target, request: Request, read: Callable[[Response], Awaitable[T]], seconds: float
    ) -> T:
        started, delivery = time.monotonic(), Delivery()
        try:
            async with asyncio.timeout(min(seconds, _attempt_timeout(self.timeout))):
                # As in `_attempt`, a write goes only to a node that responds.
                if request.is_write and started - target.responded >= FRESH:
                    await self._probe(target)
                response = await self.pool.begin(target.base, request, partial(self._learn, target, request), delivery)
                target.responded = time.monotonic()
                return await read(response)
        except TimeoutError:
            raise _timed_out(request, target.base, started, delivery.is_connected) from None

    def _learn(self, source: Target, request: Request, hint: str) -> None:
        if request.key is not None:
            for target in self._hints.learn(request.key, hint, source, time.monotonic()):
                self.spawn(self._identify(target))

    async def _probe(self, target: Target) -> int | None:
        """Returns the ID of an endpoint's node."""
        try:
            response = await self.pool.begin(target.base, Request("GET", "/healthz"))
        except ServerError as error:
            raise TransportError(str(error)) from error
        await response.read()
        return number(response.header("Caucus-Node"))

    async def _identify(self, target: Target) -> None:
        node = None
        with suppress(CaucusError, TimeoutError):
            async with asyncio.timeout(PROBE_TIMEOUT):
                node = await self._probe(target)
        target.node = node

    async def hedge(self, request: Request, ttl: float) -> tuple[float, Fields]:
        """Sends a keepalive. Returns the time on the clock of TTLs at which the successful attempt started, and its response.

        Whenever a fraction of the TTL passes without a response, the next endpoint receives the keepalive as well. The call
        retries until it is cancelled or a permanent error occurs. The attempt timeout bounds the open attempts.
        """
        # A short timeout, which suits the application's requests, must not cost a lease on a slow cluster.
        timeout = max(self.timeout, TIMEOUT_DEFAULT)
        request = _with_timeout(request, timeout)
        delay, first, offset = min(ttl / 6, 1.0), self._current, 0
        attempts: dict[asyncio.Task[Fields], tuple[int, float]] = {}
        try:
            while True:
                endpoint, offset = (first + offset) % len(self.pool.bases), offset + 1
                attempt = self._attempt(endpoint, request, Response.json, _attempt_timeout(timeout), probe=False)
                attempts[asyncio.create_task(attempt)] = endpoint, _clock.now()
                done, _ = await asyncio.wait(attempts, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
                # A success must not wait for the pause after a failure.
                for task in sorted(done, key=lambda task: task.exception() is not None):
                    (endpoint, sent), error = attempts.pop(task), task.exception()
                    if error is None:
                        self._current = endpoint if self._current == first else self._current
                        return sent, task.result()
                    if not (isinstance(error, CaucusError) and error.transient):
                        raise error
                    log.debug("%s; retrying", error)
                    await asyncio.sleep(min(delay, max(error.retry_after, backoff(0))))
        finally:
            await cancel(attempts)


class Api:
    """A group of operations that share a transport."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
