"""The ownership and the maintenance of a registration."""

import asyncio
import threading
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import pytest
from aiohttp import web

import caucus
from caucus import AsyncClient, AsyncRegistration, Client, HealthCheck, registrations
from caucus._request import Request
from cluster import HOST, TIMEOUT, Cluster, eventually
from relay import Relay, Rule, outage, problem, unchanged

kinds = pytest.mark.parametrize("is_checked", [False, True])


@pytest.fixture(autouse=True)
def frequent_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registrations, "POLL_SECONDS_MAX", 0.05)


@dataclass
class Service:
    """A service whose instance `one` belongs to `client`, which uses the relay. `rival` reaches the node directly."""

    name: str
    relay: Relay
    client: AsyncClient
    rival: AsyncClient
    node_port: int

    async def register(self, is_checked: bool) -> AsyncRegistration:
        check = HealthCheck(tcp=self.node_port, interval=1) if is_checked else None
        return await self.client.services.register(self.name, "one", HOST, 80, ttl=2, check=check)

    async def replace(self, port: int = 81) -> AsyncRegistration:
        return await self.rival.services.register(self.name, "one", HOST, port, ttl=600)

    async def operate(self, method: str, suffix: str = "", **fields: str) -> None:
        """Sends an operator's request about the instance."""
        await self.rival._transport.send(Request(method, f"/v1/services/{self.name}/one{suffix}", json=fields or None))

    async def shown(self, field: str, healthy: bool = False) -> list[Any]:
        return [getattr(found, field) for found in await self.rival.services.instances(self.name, healthy=healthy)]

    async def until(self, field: str, values: list[Any]) -> None:
        while await self.shown(field) != values:
            await asyncio.sleep(0.02)


def refusing_maintenance(rule: Rule) -> Rule:
    return lambda request: rule(request) if request.path.endswith("/maintenance") else None


def run(node: Cluster, test: Callable[[Service], Awaitable[None]]) -> None:
    async def main() -> None:
        async with (
            asyncio.timeout(TIMEOUT),
            Relay(node.endpoints[0]).serve() as relay,
            AsyncClient(relay.endpoint, timeout=TIMEOUT) as client,
            AsyncClient(node.endpoints, timeout=TIMEOUT) as rival,
        ):
            await test(Service(uuid.uuid4().hex, relay, client, rival, int(node.endpoints[0].rpartition(":")[2])))

    asyncio.run(main())


@kinds
def test_a_registration_reports_its_successor_and_never_changes_it(node: Cluster, is_checked: bool) -> None:
    async def test(service: Service) -> None:
        old, superseded = await service.register(is_checked), asyncio.Event()
        old.on_superseded(superseded.set)
        # A restarted process has the same address and port as its predecessor.
        await service.replace(80)
        await superseded.wait()
        assert old.is_superseded
        await old.set_status("critical")
        await old.set_maintenance("draining")
        await old.close()
        assert await service.shown("status") == ["passing"]

    run(node, test)


def test_closing_keeps_an_unnoticed_successor(node: Cluster) -> None:
    async def test(service: Service) -> None:
        async with service.client.services.register(service.name, "one", HOST, 80, ttl=600) as old:
            await service.replace()
        assert not old.is_superseded and await service.shown("port") == [81]

    run(node, test)


def test_a_checked_instance_returns_after_its_removal_and_reads_only_itself(node: Cluster) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked=True) as registration:
            await (await service.replace()).close()
            await service.until("port", [80])
            await registration.end_maintenance()
            assert not registration.is_superseded
        assert await service.shown("port") == []
        with pytest.raises(caucus.NotFoundError):
            await registration.set_status("passing")
        assert all(f"/{service.name}/one" in request for request in service.relay.requests)

    run(node, test)


@kinds
def test_maintenance_outlasts_heartbeats_and_a_removal(node: Cluster, is_checked: bool) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked) as registration:
            await registration.set_maintenance("draining")
            await registration.set_status("passing")
            assert (await service.shown("status"), await service.shown("maintenance")) == (["critical"], ["draining"])
            await (await service.replace()).close()
            await service.until("maintenance", ["draining"])
            await registration.end_maintenance()
            await service.until("status", ["passing"])
            with pytest.raises(ValueError, match="1024 bytes"):
                await registration.set_maintenance("x" * 1025)

    run(node, test)


@kinds
def test_a_restored_maintenance_stays_the_operators(node: Cluster, is_checked: bool) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked) as registration:
            for reason in ("disk", None):
                if reason:
                    await service.operate("PUT", "/maintenance", reason=reason)
                    await registration.set_maintenance("draining")
                else:
                    await service.operate("DELETE", "/maintenance")
                    await registration.set_status("passing")
                await service.operate("DELETE")
                await service.until("port", [80])
                assert await service.shown("maintenance") == [reason]
                successor = await service.replace()
                assert await service.shown("maintenance") == [reason]
                await successor.close()
                await service.until("port", [80])

    run(node, test)


def test_a_maintenance_that_ends_under_a_successor_does_not_return(node: Cluster) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked=False) as registration:
            await service.operate("PUT", "/maintenance", reason="disk")
            await registration.set_status("passing")
            async with await service.replace():
                await service.operate("DELETE", "/maintenance")
                await registration.set_status("passing")
            await service.until("port", [80])
            assert await service.shown("maintenance") == [None]

    run(node, test)


def test_an_instance_returns_even_if_it_may_not_restore_the_operators_maintenance(node: Cluster) -> None:
    async def test(service: Service) -> None:
        def refuse_once(request: web.BaseRequest) -> web.Response | None:
            if "If-None-Match" not in request.headers:
                return None
            service.relay.rule = unchanged
            return problem(403, "permission_denied")

        async with await service.register(is_checked=False) as registration:
            await service.operate("PUT", "/maintenance", reason="disk")
            await registration.set_status("passing")
            service.relay.rule = refuse_once
            await service.operate("DELETE")
            await service.until("maintenance", [None])

    run(node, test)


def test_an_instance_returns_in_maintenance_with_one_request(node: Cluster) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked=True) as registration:
            await registration.set_maintenance("draining")
            service.relay.rule = refusing_maintenance(outage)
            await (await service.replace()).close()
            await service.until("port", [80])
            assert await service.shown("maintenance") == ["draining"]

    run(node, test)


@pytest.mark.parametrize("is_response_lost", [False, True])
def test_a_later_request_completes_an_interrupted_change_of_the_maintenance(node: Cluster, is_response_lost: bool) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked=True) as registration:
            for change, reason in ((registration.set_maintenance, ""), (registration.end_maintenance, None)):
                setattr(service.relay, "after" if is_response_lost else "rule", refusing_maintenance(outage))
                with pytest.raises(caucus.UnavailableError):
                    await change()
                service.relay.rule = service.relay.after = unchanged
                await registration.set_status("passing")
                assert await service.shown("maintenance") == [reason]

    run(node, test)


@pytest.mark.parametrize("reason", [None, "draining"])
def test_a_refused_change_of_the_maintenance_does_not_block_the_heartbeats(node: Cluster, reason: str | None) -> None:
    async def test(service: Service) -> None:
        async with await service.register(is_checked=False) as registration:
            if reason:
                await registration.set_maintenance(reason)
            service.relay.rule = refusing_maintenance(lambda _: problem(403, "permission_denied"))
            with pytest.raises(caucus.PermissionDeniedError):
                await (registration.end_maintenance() if reason else registration.set_maintenance())
            await registration.set_status("warning")
            assert await service.shown("maintenance") == [reason]
            assert await service.shown("status") == ["critical" if reason else "warning"]

    run(node, test)


def test_a_registration_replaces_a_predecessor_that_a_restore_has_brought_back(node: Cluster) -> None:
    async def test(service: Service) -> None:
        # With this excess, every other registration has a lower revision, as it does after a restore.
        service.relay.revision_excess = 1 << 40
        async with service.client.services.register(service.name, "one", HOST, 80, ttl=600) as registration:
            service.relay.revision_excess = 0
            await service.replace()
            await registration.set_status("warning")
            assert not registration.is_superseded and await service.shown("port") == [80]

    run(node, test)


@pytest.mark.parametrize("drops_keys", [False, True])
def test_a_registration_recognizes_its_own_repetition_after_a_lost_response(node: Cluster, drops_keys: bool) -> None:
    async def test(service: Service) -> None:
        def lose_once(request: web.BaseRequest) -> web.Response | None:
            if "If-None-Match" not in request.headers:
                return None
            service.relay.after = unchanged
            return web.Response(status=502)

        async with await service.register(is_checked=False) as registration:
            service.relay.after, service.relay.drops_keys = lose_once, drops_keys
            await (await service.replace()).close()
            await registration.set_status("warning")
            assert service.relay.after is unchanged and not registration.is_superseded
            assert await service.shown("status") == ["warning"]
        assert await service.shown("port") == []

    run(node, test)


def test_a_repeated_checked_registration_ends_the_polls_of_the_earlier_one(client: Client) -> None:
    check, superseded = HealthCheck(tcp=1), threading.Event()
    first = client.services.register("repeated", "one", HOST, 80, check=check)
    first.on_superseded(superseded.set)
    with client.services.register("repeated", "one", HOST, 80, check=check):
        assert superseded.wait(TIMEOUT) and first.is_superseded
    eventually(lambda: not client._inner._transport._tasks)
    assert client.services.instances("repeated") == []


def test_weights_and_the_options_of_a_check_reach_the_cluster(node: Cluster) -> None:
    options: list[dict[str, Any]] = [
        {"https": "/health", "port": 2, "tls_server_name": "shop.example", "failures": 3, "successes": 2},
        {"grpc": "", "tls": True, "tls_skip_verify": True},
        {"http": "/health"},
    ]

    async def test(service: Service) -> None:
        for given in options:
            async with service.client.services.register(
                service.name, "one", HOST, 1, check=HealthCheck(**given), weight=7
            ) as one:
                assert (await one._ownership.read(one._transport.send))["check"] == given | {"interval": 10, "timeout": 2}
                assert await service.shown("weight") == [7]

    run(node, test)
