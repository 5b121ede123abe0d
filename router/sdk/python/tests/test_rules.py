"""The retry and failover rules that need a scripted node or an extreme message."""

import asyncio
import contextlib
import itertools
import socket
from collections.abc import AsyncIterator

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

import caucus
from caucus import AsyncClient, Client, _http
from cluster import HOST, TIMEOUT

CHANGE = b'{"event":"changes","revision":8,"changes":[{"type":"delete","key":"b"}]}\n'
FRAGMENT = b'{"event":"changes","revision":8,"more":true,"changes":[{"type":"delete","key":"a"}]}\n'


@contextlib.asynccontextmanager
async def scripted(readiness: int, lines: bytes, delay: float = 0, all_groups: int = 503) -> AsyncIterator[str]:
    """Serves the probes, and streams that send heartbeats after these lines."""

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if request.path != "/v1/watch":
            return web.Response(status={"/readyz": readiness, "/readyz/linearizable_read": all_groups}.get(request.path, 200))
        response = web.StreamResponse()
        await response.prepare(request)
        await asyncio.sleep(delay)
        await response.write(lines)
        while True:
            await asyncio.sleep(0.5)
            await response.write(b'{"event":"alive"}\n')

    runner = web.ServerRunner(web.Server(handle, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, HOST, 0).start()
        yield f"{HOST}:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


def first_keys(*nodes: contextlib.AbstractAsyncContextManager[str]) -> list[str]:
    async def main() -> list[str]:
        async with contextlib.AsyncExitStack() as stack:
            endpoints = [await stack.enter_async_context(node) for node in nodes]
            async with AsyncClient(endpoints, timeout=TIMEOUT) as client, client.watch("", from_revision=8) as watch:
                # The limit is below the time after which a silent stream reconnects.
                return [change.key for change in (await watch.next(30)).changes]

    return asyncio.run(main())


def test_a_stream_leaves_an_isolated_node_and_discards_its_fragments() -> None:
    assert first_keys(scripted(503, FRAGMENT), scripted(200, FRAGMENT + CHANGE)) == ["a", "b"]


def test_a_stream_leaves_a_ready_node_that_has_lost_a_group() -> None:
    assert first_keys(scripted(200, b""), scripted(200, CHANGE, all_groups=200)) == ["b"]


def test_a_stream_stays_while_no_node_is_ready() -> None:
    assert first_keys(scripted(503, CHANGE, delay=1.5), scripted(503, FRAGMENT + CHANGE)) == ["b"]


@pytest.mark.parametrize("lines", [b"7" * 5000 + b"\n", b" " * 20_000, FRAGMENT * 200], ids=["integer", "message", "revision"])
def test_an_unreadable_message_ends_a_stream(lines: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_http, "MESSAGE_BYTES_MAX", 19_000)
    monkeypatch.setattr(_http, "REVISION_BYTES_MAX", 1000)
    with pytest.raises(caucus.TransportError, match=r"exceeds|cannot be parsed"):
        first_keys(scripted(200, lines))


@pytest.mark.parametrize(("kind", "position"), [("watch", 7), ("config", 7), ("topic", 7), ("topic", -1)])
def test_a_stream_resumes_at_its_last_heartbeat(kind: str, position: int) -> None:
    requests: asyncio.Queue[web.BaseRequest] = asyncio.Queue()
    state = b'{"event":"state","entries":[],"revision":2}\n'
    heartbeats = b'{"event":"alive","id":%d,"generation":3}\n{"event":"alive"}\n' % position

    async def handle(request: web.BaseRequest) -> web.Response:
        if request.path.startswith("/v1/"):
            requests.put_nowait(request)
        return web.Response(body=state + heartbeats)

    async def main() -> None:
        async with RawTestServer(handle, host=HOST) as server, AsyncClient(f"{HOST}:{server.port}") as client:
            if kind == "watch":
                await client.watch("", from_revision=3)
            elif kind == "config":
                await client.config.watch("app/")
            else:
                await client.topics.consume("t", "c")
            _, resumed = [await asyncio.wait_for(requests.get(), TIMEOUT) for _ in range(2)]
            assert resumed.headers.get("Last-Event-ID") == (None if position < 0 else "7")
            assert resumed.headers.get("Caucus-Generation") == ("3" if kind == "topic" else None)

    asyncio.run(main())


def test_a_write_that_never_connected_is_not_applied() -> None:
    # The listener never completes the TLS handshake.
    with (
        socket.create_server((HOST, 0)) as silent,
        Client(f"https://{HOST}:{silent.getsockname()[1]}", timeout=0.3) as client,
        pytest.raises(caucus.RequestTimeoutError) as failed,
    ):
        client.put("/unsent", 1)
    assert failed.value.outcome == "not_applied"


def test_a_campaign_keeps_the_value_none(client: Client) -> None:
    with client.campaign("none"):
        leader = client.leader("none")
        assert leader is not None
        assert leader.value is None


def test_a_watch_delivers_a_revision_above_the_message_limit(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_http, "MESSAGE_BYTES_MAX", 6_000_000)
    for number in range(7):
        client.put(f"/fragments/{number}", "x" * 1_000_000)
    with client.watch("/fragments/", previous=True) as watch:
        client.delete_prefix("/fragments/")
        assert len(watch.next(TIMEOUT).changes) == 7


@pytest.mark.parametrize(("status", "support", "attempts"), [(200, "full", 2), (200, "", 1), (404, "", 1)])
def test_a_topic_deletion_is_retried_only_if_the_node_honours_its_key(status: int, support: str, attempts: int) -> None:
    keys: list[str] = []

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/healthz":
            return web.Response(status=status, headers={"Caucus-Idempotency": support})
        keys.append(request.headers["Idempotency-Key"])
        return web.Response(status=503 if len(keys) == 1 else 204)

    async def main() -> str:
        async with RawTestServer(handle, host=HOST) as node, AsyncClient(f"{HOST}:{node.port}", timeout=TIMEOUT) as client:
            try:
                await client.topics.delete("t")
            except caucus.UnavailableError as error:
                return error.outcome
            return "done"

    assert asyncio.run(main()) == ("done" if support else "unknown")
    assert keys == keys[:1] * attempts


@pytest.mark.parametrize(
    ("is_grant", "second", "changes"),
    [
        (True, "not_applied", [True, True, True]),
        (True, "unknown", [True, False, False]),
        (False, "not_applied", [False, False, False]),
    ],
)
def test_a_lease_grant_replaces_its_key_only_while_no_attempt_can_have_been_applied(
    is_grant: bool, second: str, changes: list[bool]
) -> None:
    keys: list[str] = []
    outcomes = ["not_applied", second, "not_applied"]

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if "Idempotency-Key" not in request.headers:
            return web.Response()
        keys.append(request.headers["Idempotency-Key"])
        if not outcomes:
            return web.json_response({"lease": "7", "ttl": 600, "revision": 1})
        problem = {"code": "unavailable", "status": 503, "retryable": True, "outcome": outcomes.pop(0)}
        return web.json_response(problem, status=503, content_type="application/problem+json")

    async def main() -> None:
        async with RawTestServer(handle, host=HOST) as node, AsyncClient(f"{HOST}:{node.port}", timeout=TIMEOUT) as client:
            if is_grant:
                await client.lease(600)
            else:
                await client.put("/a", 1)

    asyncio.run(main())
    assert [old != new for old, new in itertools.pairwise(keys)] == changes


def test_recorded_writes_replace_their_key_after_an_attempt_without_an_effect() -> None:
    keys: list[str] = []

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if "Idempotency-Key" not in request.headers:
            return web.Response()
        keys.append(request.headers["Idempotency-Key"])
        if len(keys) % 2 == 0:
            return web.json_response({"revision": 1})
        problem = {"code": "unavailable", "status": 503, "retryable": True, "outcome": "not_applied"}
        return web.json_response(problem, status=503, content_type="application/problem+json")

    async def main() -> None:
        async with RawTestServer(handle, host=HOST) as node, AsyncClient(f"{HOST}:{node.port}", timeout=TIMEOUT) as client:
            async with client.services.register("s", "i", HOST, 1, ttl=600):
                await client.topics.set_retention("t", messages_max=1)
                await client.topics.create_consumer("t", "c")
            await client.topics.delete("t")
            await client.config.set_schema("n/a", {})
            await client.config.delete_schema("n/a")

    asyncio.run(main())
    assert len(set(keys)) == len(keys) == 14


def test_idempotent_writes_are_retried_at_a_node_that_ignores_their_key() -> None:
    writes: list[str] = []

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "GET":
            return web.Response()
        writes.append(request.path)
        return web.Response(status=503) if len(writes) % 2 else web.json_response({"revision": 1})

    async def main() -> None:
        async with RawTestServer(handle, host=HOST) as node, AsyncClient(f"{HOST}:{node.port}", timeout=TIMEOUT) as client:
            async with client.services.register("s", "i", HOST, 1, ttl=600):
                await client.topics.set_retention("t", messages_max=1)
                await client.topics.create_consumer("t", "c")
            await client.config.set_schema("n/a", {})
            await client.config.delete_schema("n/a")

    asyncio.run(main())
    assert len(writes) == 12
