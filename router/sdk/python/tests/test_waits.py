"""Blocking calls with a single endpoint."""

import asyncio
import contextlib
import functools
import socket
from collections.abc import Callable
from typing import Any

import pytest

import caucus
from caucus import AsyncClient, _resolver, topics
from caucus._request import Request
from cluster import HOST, TIMEOUT, Cluster
from proxy import Fault, Proxy
from test_retries import BUSY, through_proxy


@pytest.fixture(autouse=True)
def short_fetches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topics, "_FETCH_WAIT_MAX", 0.5)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT):
        while not condition():
            await asyncio.sleep(0.01)


def waits(proxy: Proxy) -> int:
    return sum(b'"wait":' in data for data in proxy.requests)


@pytest.mark.parametrize("lacks_option", [False, True])
def test_connections_use_tcp_keepalive(node: Cluster, lacks_option: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncClient(node.endpoints, timeout=TIMEOUT) as client:
            stream = await client._transport.open(Request("GET", "/v1/watch?prefix=idle"))
            assert stream._inner.connection and stream._inner.connection.transport
            live = stream._inner.connection.transport.get_extra_info("socket")
            idle, interval, probes = (live.getsockopt(socket.IPPROTO_TCP, option) for option in options)
            assert live.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert interval * probes == 3 and (lacks_option or idle == 2)
            stream.close()

    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    if lacks_option:
        monkeypatch.delattr(socket, "TCP_KEEPIDLE")
    asyncio.run(main())


@pytest.mark.parametrize(("method", "prefix"), [("lock", "/@lock/"), ("campaign", "/@election/")])
def test_a_waiter_keeps_its_position_after_a_reset(node: Cluster, method: str, prefix: str) -> None:
    async def main() -> None:
        async with (
            Proxy(node.endpoints[0]).serve() as proxy,
            AsyncClient(proxy.endpoint, timeout=TIMEOUT) as client,
            AsyncClient(node.endpoints, timeout=TIMEOUT) as rival,
        ):
            held = await getattr(rival, method)("reset", ttl=600)
            queue = await rival.watch(f"{prefix}reset/")
            waiting = asyncio.ensure_future(getattr(client, method)("reset", ttl=600))
            (entry,) = (await queue.next(TIMEOUT)).changes
            proxy.reset()
            await until(lambda: waits(proxy) == 2)
            await held.close()
            async with await asyncio.wait_for(waiting, TIMEOUT) as successor:
                assert entry.record and successor.token == entry.record.create_revision

    asyncio.run(main())


@functools.partial(through_proxy, timeout=4)
async def test_a_fetch_leaves_a_silent_connection(client: AsyncClient, proxy: Proxy) -> None:
    await client.topics.create_consumer("silent", "pool", shared=True)
    fetching = asyncio.ensure_future(client.topics.fetch("silent", "pool", "member", visible=0.1, wait=3000))
    await until(lambda: waits(proxy) >= 2)
    proxy.silence()
    await client.topics.publish("silent", "a")
    assert [message.value for message in await asyncio.wait_for(fetching, TIMEOUT)] == ["a"]


@through_proxy
async def test_a_fetch_ends_after_its_whole_wait(client: AsyncClient, proxy: Proxy) -> None:
    await client.topics.create_consumer("idle", "pool", shared=True)
    started = asyncio.get_running_loop().time()
    before = [record async for record in client.items("/@topic/idle/")]
    assert await client.topics.fetch("idle", "pool", "member", wait=1.2) == []
    after = [record async for record in client.items("/@topic/idle/")]
    assert before and after == before, "an empty fetch writes nothing"
    assert asyncio.get_running_loop().time() - started > 1.1


@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_request_reaches_the_second_address_of_a_name(
    node: Cluster, is_frozen: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with AsyncClient("cluster.localhost:1", timeout=4) as client:
            assert await client.get("second-address") is None

    with contextlib.closing(socket.socket()) as first:
        first.bind((HOST, 0))
        if is_frozen:
            first.listen()
        ports = first.getsockname()[1], int(node.endpoints[0].rpartition(":")[2])
        found: list[Any] = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (HOST, port)) for port in ports]
        monkeypatch.setattr(_resolver, "native", lambda *_: lambda *_: found)
        # The cached addresses expire between the attempts, as they do with a long timeout.
        monkeypatch.setattr("aiohttp.connector._DNSCacheTable.expired", lambda *_: True)
        asyncio.run(main())


@pytest.mark.parametrize("fault", ["drop", BUSY % 0], ids=["down", "not-ready"])
@pytest.mark.parametrize("method", ["get", "campaign", "observe"])
def test_a_client_can_wait_for_the_cluster(node: Cluster, method: str, fault: Fault, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with (
            Proxy(node.endpoints[0]).serve() as proxy,
            AsyncClient(proxy.endpoint, timeout=0.1, wait_for_cluster=True) as client,
        ):
            proxy.faults += [fault] * 1000
            with pytest.raises((caucus.TransportError, caucus.UnavailableError)):
                await client.lock("late", wait=0.2)
            calling = asyncio.ensure_future(getattr(client, method)(f"late-{method}-{len(fault)}"))
            assert not (await asyncio.wait([calling], timeout=0.5))[0]
            monkeypatch.setattr(client._transport, "timeout", TIMEOUT)
            proxy.faults.clear()
            await asyncio.wait_for(calling, TIMEOUT)
            # A later outage has the usual time limit.
            proxy.faults.append(BUSY % 3600)
            with pytest.raises(caucus.UnavailableError):
                await client.get("late")

    asyncio.run(main())


@through_proxy
async def test_a_waiter_leaves_a_silent_connection(client: AsyncClient, proxy: Proxy) -> None:
    held = await client.lock("silent", ttl=600)
    queue = await client.watch("/@lock/silent/")
    waiting = asyncio.ensure_future(client.lock("silent", ttl=600))
    (entry,) = (await queue.next(TIMEOUT)).changes
    await queue.close()
    proxy.silence()
    await until(lambda: waits(proxy) >= 3)
    await held.close()
    async with await asyncio.wait_for(waiting, TIMEOUT) as successor:
        assert entry.record and successor.token == entry.record.create_revision


@through_proxy
async def test_an_envelope_delivers_its_error(client: AsyncClient, proxy: Proxy) -> None:
    async with client.lock("enclosed", ttl=600):
        with pytest.raises(caucus.NotAcquiredError) as raised:
            await client.lock("enclosed", wait=3)
    assert raised.value.status == 409
