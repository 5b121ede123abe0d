"""Raw and serializable reads, warnings, merged layers and their local copy."""

import asyncio
import contextlib
import fcntl
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import caucus
from caucus import AsyncClient, Client, ConfigState, _local_copy, live_config
from caucus._local_copy import LocalCopy, Merged
from cluster import HOST, TIMEOUT, Cluster
from relay import Relay, Rule, outage, problem, unchanged, without_quorum

FUTURE = Merged.of(1 << 40, [{"name": "size", "path": "saved/size", "value": "saved"}])


def values(state: ConfigState) -> dict[str, Any]:
    return {name: entry.value for name, entry in state.entries.items()}


@dataclass
class Application:
    """`client` uses the relay, and `operator` reaches the node directly. The value `size` of the layer is 1."""

    layer: str
    relay: Relay
    client: AsyncClient
    operator: AsyncClient

    async def start(self, rule: Rule, copy: Path | None, **options: Any) -> tuple[str, dict[str, Any]]:
        """Returns the origin and the values of the first state."""
        self.relay.rule = rule
        async with self.client.config.watch_effective(self.layer, local_copy=copy, **options) as live:
            return live.state.origin, values(live.state)


def run(node: Cluster, rule: Rule, test: Callable[[Application], Awaitable[None]], **options: Any) -> None:
    async def main() -> None:
        async with (
            asyncio.timeout(TIMEOUT),
            Relay(node.endpoints[0], rule).serve() as relay,
            AsyncClient(relay.endpoint, timeout=TIMEOUT, **options) as client,
            AsyncClient(node.endpoints, timeout=TIMEOUT) as operator,
        ):
            layer = uuid.uuid4().hex
            await operator.config.put(f"{layer}/size", 1)
            await test(Application(layer, relay, client, operator))

    asyncio.run(main())


def test_a_raw_read_returns_the_stored_bytes(node: Cluster) -> None:
    async def test(app: Application) -> None:
        config, path = app.client.config, f"{app.layer}/file"
        files = {"application/yaml": b"a: 1\r\n", "text/plain": b"", "image/png": b"\xff", "application/json": b'"a"'}
        for content_type, content in files.items():
            await config.put(path, content, content_type=content_type)
            assert await config.get_raw(path) == content
        deletion = await config.delete(path)
        assert await config.get_raw(path, version=1) == b"a: 1\r\n"
        assert await config.get_raw(path) is None and await config.get_raw(path, version=deletion) is None

    run(node, unchanged, test)


def test_serializable_reads_need_no_quorum(node: Cluster) -> None:
    async def test(app: Application) -> None:
        config, services, layer, path = app.client.config, app.client.services, app.layer, f"{app.layer}/size"
        stale: dict[str, Any] = {"consistency": "serializable"}
        await app.operator.config.put(f"{layer}/users", 2)
        await app.operator.services.register(layer, "one", HOST, 80)
        # A serializable read can lag behind a write.
        while not await services.instances(layer, **stale) or len(await config.effective(layer, **stale)) < 2:
            await asyncio.sleep(0.02)
        assert (await config.get(path, **stale)) == (await app.operator.config.get(path))
        assert await config.get_raw(path, **stale) == b"1"
        assert [entry.value async for entry in config.items(layer, page_size=1, **stale)] == [1, 2]
        assert [entry.version async for entry in config.history(path, **stale)] == [1]
        async with config.watch(path, **stale) as updates, services.watch(layer, **stale) as lists:
            assert ((await updates.next()).entries[0].value, (await lists.next())[0].port) == (1, 80)

    run(node, without_quorum, test)


def test_invalid_arguments_fail_before_a_request(client: Client, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="`consistency` must be"):
        client.services.instances("web", consistency="stale")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="at least one layer"):
        client.config.watch_effective()
    (tmp_path / "link").symlink_to("absent")
    for path in (tmp_path, tmp_path / "link"):
        with pytest.raises(ValueError, match="not a regular file"):
            client.config.watch_effective("app", local_copy=path)


def test_warnings_name_a_missing_slash_and_a_syntax_error(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    broken = "a: 1\nb: c: d\n"
    client.config.put("warned/prod/app.yaml", broken)
    assert "invalid YAML at line 2" in caplog.text
    found = client.config.validate("warned/prod/app.yaml", broken)
    assert found and (found.format, found.line) == ("yaml", 2)
    assert client.config.validate("warned/prod/app.yaml", "a: 1\n") is None
    with client.config.watch("warned/prod") as watch:
        warning = watch.next(TIMEOUT).warning
    assert warning and "trailing slash" in warning and warning in caplog.text


def test_a_view_follows_its_layers(node: Cluster) -> None:
    async def test(app: Application) -> None:
        config, base, top = app.operator.config, app.layer, f"{app.layer}-top"
        await config.put(f"{top}/size", 2)
        async with app.client.config.watch_effective(base, f"{top}/") as live:
            assert values(await live.next()) == {"size": 2}
            await config.put(f"{base}/size", 3)
            await config.publish({f"{base}/a": [], f"{top}/b": b"\xff"})
            assert values(await live.next()) == {"a": [], "b": b"\xff", "size": 2}
            live.state.entries["a"].value.append("modified")
            await config.publish({}, delete=[f"{top}/size", f"{top}/b"])
            assert values(await live.next()) == {"a": [], "size": 3}
            # A reader that is late receives only the latest state.
            for size in range(4, 30):
                await config.put(f"{base}/size", size)
            while values(live.state)["size"] != 29:
                await asyncio.sleep(0.02)
            assert await live.next() is live.state

    run(node, unchanged, test)


def test_a_view_starts_from_its_copy_and_catches_up(node: Cluster, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    copy = tmp_path / "new/directory/copy"
    with Client(node.endpoints, timeout=TIMEOUT) as client:
        client.config.put("copied/size", 1)
        with client.config.watch_effective("copied", local_copy=copy) as live:
            assert values(live.next(TIMEOUT)) == {"size": 1}
            client.config.put("copied/size", 2)
            assert values(live.next(TIMEOUT)) == values(live.state) == {"size": 2}
    assert [path.stat().st_mode & 0o777 for path in (copy, copy.parent, copy.parent.parent)] == [0o600, 0o700, 0o700]

    async def test(app: Application) -> None:
        await app.operator.config.put("copied/size", 3)
        async with app.client.config.watch_effective("copied/", local_copy=copy) as live:
            app.relay.rule, app.relay.requests = lambda _: problem(503, "unavailable"), []
            first = await live.next()
            assert (first.origin, values(first)) == ("local_copy", {"size": 2}) and str(copy) in caplog.text
            while len(app.relay.requests) < 2:
                await asyncio.sleep(0.02)
            app.relay.rule = unchanged
            second = await live.next()
            assert (second.origin, values(second)) == ("linearizable", {"size": 3})

    run(node, outage, test, wait_for_cluster=True)


def test_only_a_linearizable_read_replaces_a_newer_copy(node: Cluster, tmp_path: Path) -> None:
    async def test(app: Application) -> None:
        path = tmp_path / "copy"
        copy = LocalCopy(path, [app.layer])
        await copy.store(Merged(1, FUTURE.entries), is_linearizable=True)
        assert await app.start(without_quorum, path) == ("serializable", {"size": 1})
        assert await app.start(outage, path) == ("local_copy", {"size": 1})
        await copy.store(FUTURE, is_linearizable=True)
        await copy.store(Merged(1, {}), is_linearizable=False)
        assert await app.start(without_quorum, path) == ("local_copy", {"size": "saved"})
        assert await app.start(unchanged, path) == ("linearizable", {"size": 1})
        assert await app.start(outage, path) == ("local_copy", {"size": 1})

    run(node, unchanged, test)


def test_a_slow_copy_builds_no_backlog(node: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(app: Application) -> None:
        writes, may_write = [], asyncio.Event()

        async def store(_: LocalCopy, merged: Merged, is_linearizable: bool) -> None:
            writes.append(merged)
            await may_write.wait()

        async with app.client.config.watch_effective(app.layer, local_copy=tmp_path / "copy") as live:
            monkeypatch.setattr(LocalCopy, "store", store)
            for size in range(2, 8):
                await app.operator.config.put(f"{app.layer}/size", size)
            while '"value": 7' not in live._source._entries["size"]:
                await asyncio.sleep(0.02)
            assert values(live.state) == {"size": 1}
            may_write.set()
            while values(await live.next()) != {"size": 7}:
                pass
            assert len(writes) <= 2

    run(node, unchanged, test)


def test_a_denied_permission_is_no_outage(node: Cluster, tmp_path: Path) -> None:
    async def test(app: Application) -> None:
        copy = tmp_path / "copy"
        await app.start(unchanged, copy)
        saved = copy.read_bytes()
        rules: list[Rule] = [
            lambda _: problem(403, "permission_denied"),
            lambda request: (
                without_quorum(request) if "consistency" not in request.query else problem(403, "permission_denied")
            ),
        ]
        for rule in rules:
            with pytest.raises(caucus.PermissionDeniedError):
                await app.start(rule, copy)
        with pytest.raises(caucus.UnavailableError):
            await app.start(without_quorum, copy, require_current=True)
        assert copy.read_bytes() == saved

    run(node, unchanged, test)


def test_a_view_reports_a_revoked_permission_once_and_recovers(node: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_config, "RETRY_PAUSE", 0.02)

    async def test(app: Application) -> None:
        async with app.client.config.watch_effective(app.layer) as live:
            app.relay.rule, app.relay.requests = lambda _: problem(403, "permission_denied"), []
            await live.next()
            with pytest.raises(caucus.PermissionDeniedError):
                await live.next()
            while len(app.relay.requests) < 5:
                await asyncio.sleep(0.02)
            assert values(live.state) == {"size": 1}
            await app.operator.config.put(f"{app.layer}/size", 2)
            app.relay.rule = unchanged
            assert values(await live.next()) == {"size": 2}

    run(node, without_quorum, test)


@pytest.mark.parametrize("cause", ["corrupt", "other layers", "can write"])
def test_an_unusable_copy_is_ignored_and_replaced(tmp_path: Path, caplog: pytest.LogCaptureFixture, cause: str) -> None:
    async def main() -> None:
        path = tmp_path / "copy"
        copy = LocalCopy(path, ["a", "b"])
        assert await copy.load() is None and not caplog.text
        await LocalCopy(path, ["b", "a"] if cause == "other layers" else ["a", "b"]).store(FUTURE, is_linearizable=True)
        if cause == "corrupt":
            path.write_bytes(path.read_bytes().replace(b"saved", b"saves"))
        if cause == "can write":
            path.chmod(0o666)
        assert await copy.load() is None and cause in caplog.text
        await copy.store(Merged(1, {}), is_linearizable=False)
        assert await copy.load() == Merged(1, {})

    asyncio.run(main())


def test_a_failed_write_of_the_copy_is_only_a_warning(
    client: Client, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_local_copy, "LOCK_SECONDS_MAX", 0.05)
    (tmp_path / "file").touch()
    with contextlib.closing((tmp_path / "locked.lock").open("w")) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for path in (tmp_path / "locked", tmp_path / "file/copy"):
            with client.config.watch_effective("unwritten", local_copy=path) as live:
                assert live.state.entries == {} and f"failed to write the local copy {path}" in caplog.text
