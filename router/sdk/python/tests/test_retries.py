"""Lost responses, half-open connections and errors of an intermediary."""

import asyncio
import functools
import socket
import time
from collections.abc import Awaitable, Callable

import pytest

import caucus
from caucus import AsyncClient, Client, streams
from cluster import HOST, TIMEOUT, Cluster
from proxy import Proxy

Scenario = Callable[[AsyncClient, Proxy], Awaitable[None]]
BUSY = b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: %d\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbusy"


def through_proxy(scenario: Scenario, timeout: float = TIMEOUT) -> Callable[[Cluster], None]:
    async def main(node: Cluster) -> None:
        async with Proxy(node.endpoints[0]).serve() as proxy, AsyncClient(proxy.endpoint, timeout=timeout) as client:
            await scenario(client, proxy)

    return lambda node: asyncio.run(main(node))


@through_proxy
async def test_a_write_with_a_lost_response_is_applied_once(client: AsyncClient, proxy: Proxy) -> None:
    proxy.faults += ["drop", "drop"]
    assert await client.increment("/once") == 1
    proxy.faults.append("drop")
    await client.put("/once/new", 1, if_revision=0)
    proxy.faults.append("drop")
    assert await client.delete("/once/new")
    proxy.faults.append("drop")
    assert await client.topics.publish("once", "a") == range(1)
    proxy.faults.append("drop")
    assert await client.config.put("once/a", 1) == 1
    proxy.faults.append("drop")
    async with client.lock("once", wait=0):
        proxy.faults.append("drop")
    assert not proxy.faults


@through_proxy
async def test_a_proxy_that_normalizes_paths_alters_no_key(client: AsyncClient, proxy: Proxy) -> None:
    proxy.normalizes_paths = True
    for key in ("/proxied/a", "proxied//b", "proxied/../c", "proxied/./d", "proxied/e/", "proxied/f"):
        await client.put(key, 1)
        assert await client.increment(key) == 2
        record = await client.get(key)
        assert record and (record.key, record.value) == (key, 2)
        assert await client.get(f"{key}/history") is None
        assert await client.delete(key)


@through_proxy
async def test_a_compaction_with_a_lost_response_succeeds(client: AsyncClient, proxy: Proxy) -> None:
    revision = await client.put("/compacted", 1)
    proxy.faults.append("drop")
    await client.compact(revision)
    with pytest.raises(caucus.CompactedError):
        await client.compact(revision)


@through_proxy
async def test_a_lost_fetch_is_redelivered_without_a_recorded_response(client: AsyncClient, proxy: Proxy) -> None:
    await client.topics.create_consumer("fetched", "pool", shared=True)
    for value in "ab":
        await client.topics.publish("fetched", value)
    await client.topics.set_retention("fetched", messages_max=1)
    recorded = {item.key async for item in client.items("/@request/")}
    proxy.faults.append("drop")
    [message] = await client.topics.fetch("fetched", "pool", "member", visible=0.1, wait=TIMEOUT)
    proxy.faults.append("drop")
    await client.topics.ack("fetched", "pool", message.offset, generation=message.generation)
    assert {item.key async for item in client.items("/@request/")} <= recorded
    assert (message.value, message.skipped, message.deliveries) == ("b", 1, 2)


@through_proxy
async def test_retry_after_delays_a_retry_or_ends_the_call(client: AsyncClient, proxy: Proxy) -> None:
    started = time.monotonic()
    proxy.faults.append(BUSY % 1)
    assert await client.get("/busy") is None
    assert time.monotonic() - started >= 1
    proxy.faults.append(BUSY % 3600)
    with pytest.raises(caucus.UnavailableError, match="http_503: busy; the write may have been applied"):
        await client.put("/busy", 1)


@through_proxy
async def test_an_unknown_outcome_outlasts_a_later_rejection(client: AsyncClient, proxy: Proxy) -> None:
    proxy.faults += ["drop", b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n"]
    with pytest.raises(caucus.PermissionDeniedError) as failed:
        await client.put("/unknown", 1)
    assert failed.value.outcome == "unknown"


@through_proxy
async def test_a_wait_that_starts_during_an_outage_continues(client: AsyncClient, proxy: Proxy) -> None:
    proxy.faults.append(BUSY % 3600)
    async with client.lock("outage"):
        assert not proxy.faults


@functools.partial(through_proxy, timeout=3)
async def test_a_request_leaves_a_half_open_connection(client: AsyncClient, proxy: Proxy) -> None:
    proxy.faults.append("swallow")
    assert await client.get("/half-open") is None


@through_proxy
async def test_a_short_timeout_costs_no_lease(client: AsyncClient, proxy: Proxy) -> None:
    async with client.lease(4) as lease:
        # The grant and the revocation keep the long timeout, because each waits for an fsync.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(client._transport, "timeout", 1)
            patch.setattr(proxy, "delay", 0.6)
            assert not await lease.wait_lost(4.5), lease.end_reason


@through_proxy
async def test_a_watch_leaves_a_half_open_connection(client: AsyncClient, proxy: Proxy) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(streams, "SILENCE_MAX", 0.3)
        revision = await client.put("/silent", 0)
        async with client.watch("/silent", from_revision=revision) as watch:
            assert (await watch.next(TIMEOUT)).revision == revision
            proxy.silence()
            revision = await client.put("/silent", 1)
            assert (await watch.next(TIMEOUT)).revision == revision


def test_a_refused_connection_is_not_applied_and_proxy_variables_are_ignored(
    node: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as refusing:
        refusing.bind((HOST, 0))
        endpoint = f"http://{HOST}:{refusing.getsockname()[1]}"
        # The third pause would exceed the timeout.
        with monkeypatch.context() as patch, Client(endpoint, timeout=TIMEOUT) as client:
            patch.setattr("caucus._transport.backoff", lambda failures: 0 if failures < 3 else TIMEOUT)
            with pytest.raises(caucus.TransportError, match=endpoint) as failed:
                client.put("/refused", 1)
        assert failed.value.outcome == "not_applied"
        monkeypatch.setenv("http_proxy", endpoint)
        monkeypatch.setenv("no_proxy", "")
        with Client([endpoint, *node.endpoints], timeout=TIMEOUT) as client:
            client.put("/refused", 1)
