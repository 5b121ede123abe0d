"""Configuration, services and topics."""

import asyncio

import pytest

import caucus
from caucus import Client
from cluster import TIMEOUT, Cluster, eventually


def test_configuration(client: Client) -> None:
    config = client.config
    assert config.get("app/pool") is None
    assert config.put("app/pool", {"size": 5}, author="a b", if_version=0) == 1
    with config.watch("app/") as watch:
        snapshot = watch.next(TIMEOUT)
        assert snapshot.is_snapshot and [(entry.value, entry.author) for entry in snapshot.entries] == [({"size": 5}, "a b")]
        assert config.publish({"app/pool": 9, "app/logo": b"\xff"}) == {"app/pool": 2, "app/logo": 1}
        update = watch.next(TIMEOUT)
        assert not update.is_snapshot and [entry.value for entry in update.entries] == [b"\xff", 9]
        assert [entry.path for entry in config.items("app", page_size=1)] == ["app/logo", "app/pool"]
        assert config.delete("app/logo") == 2
        assert watch.next(TIMEOUT).entries[0].deleted
    with pytest.raises(caucus.ConditionFailedError):
        config.put("app/pool", 0, if_version=1)
    assert config.rollback("app/pool", 1) == 3
    assert [entry.version for entry in config.history("app/pool", page_size=2)] == [3, 2, 1]
    earlier = config.get("app/pool", version=2)
    assert earlier and earlier.value == 9
    config.put("host/pool", "override")
    assert config.effective("app", "host")["pool"].value == "override"


def test_configuration_schemas(client: Client) -> None:
    config, schema = client.config, {"required": ["size"]}
    config.put("typed/eu/pool", {})
    with pytest.raises(caucus.SchemaViolationError):
        config.set_schema("typed/*/pool", schema)
    revision = config.set_schema("typed/*/pool", schema, force=True)
    assert config.get_schema("typed/eu/pool") == caucus.ConfigSchema("typed/*/pool", schema, revision)
    for send in (config.put, config.validate):
        with pytest.raises(caucus.SchemaViolationError) as raised:
            send("typed/us/pool", {})
        assert raised.value.violations == (caucus.Violation("typed/us/pool", "/size", "required", "the field is required"),)
    config.validate("typed/us/pool", {"size": 1})
    assert config.get("typed/us/pool") is None
    config.set_schema("typed/any", {})
    assert list(config.schemas("typed", page_size=1)) == ["typed/*/pool", "typed/any"]
    config.delete_schema("typed/*/pool")
    assert config.get_schema("typed/eu/pool") is None
    for read in (config.get, config.get_schema):
        with pytest.raises(ValueError, match="is a prefix"):
            read("typed")


def test_a_configuration_snapshot_spans_several_messages(client: Client) -> None:
    for batch in range(16):
        client.config.publish({f"many/{batch}/{number}": 1 for number in range(64)})
    with client.config.watch("many/") as watch:
        assert len(watch.next(TIMEOUT).entries) == 1024


def test_services(client: Client) -> None:
    services = client.services
    with services.watch("web") as watch:
        assert watch.next(TIMEOUT) == []
        with services.register("web", "one", "127.0.0.1", 80, tags=["blue"], metadata={"a": 1}) as registration:
            assert watch.next(TIMEOUT) == [caucus.Instance("one", "127.0.0.1", 80, ["blue"], {"a": 1}, "passing", "")]
            assert services.instances("web", tag="green") == []
            registration.set_status("critical", "disk full")
            assert watch.next(TIMEOUT)[0].note == "disk full"
            assert services.instances("web", healthy=True) == []
        eventually(lambda: watch.next(TIMEOUT) == [])


def test_a_registration_reports_the_warnings_of_the_server(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    with client.services.register("billing.eu", "one", "127.0.0.1", 80) as registration:
        assert "DNS" in registration.warnings[0] and registration.warnings[0] in caplog.text
    with client.services.register("billing", "one", "127.0.0.1", 80) as registration:
        assert registration.warnings == ()


def test_an_instance_registers_again_after_its_removal(client: Client) -> None:
    with client.services.register("again", "one", "127.0.0.1", 80, ttl=2):
        client.services.register("again", "one", "127.0.0.1", 81).close()
        eventually(lambda: [instance.port for instance in client.services.instances("again")] == [80])


def test_a_refused_status_does_not_stop_the_heartbeats(client: Client) -> None:
    with client.services.register("refused", "one", "127.0.0.1", 80, ttl=2) as registration:
        with pytest.raises(caucus.ServerError, match="note"):
            registration.set_status("warning", "x" * 5000)
        client.services.register("refused", "one", "127.0.0.1", 81).close()
        eventually(lambda: [instance.port for instance in client.services.instances("refused")] == [80])


def test_an_undelivered_invalid_status_does_not_stop_the_heartbeats(node: Cluster) -> None:
    async def run() -> None:
        async with caucus.AsyncClient(node.endpoints) as client:
            registration = await client.services.register("undelivered", "one", "127.0.0.1", 80, ttl=2)
            for note in ("valid", "x" * 5000):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0):
                        await registration.set_status("warning", note)
            await (await client.services.register("undelivered", "one", "127.0.0.1", 81)).close()
            async with registration, client.services.watch("undelivered") as watch:
                instances = await watch.next(TIMEOUT) or await watch.next(TIMEOUT)
                assert [(instance.port, instance.status) for instance in instances] == [(80, "warning")]

    asyncio.run(run())


def test_concurrent_readers_of_a_listing_receive_each_page_once(node: Cluster) -> None:
    async def run() -> None:
        async with caucus.AsyncClient(node.endpoints) as client:
            await client.config.publish({"paged/a": 1, "paged/b": 2})
            listing = client.config.items("paged", page_size=1)
            pages = await asyncio.gather(listing.next_page(), listing.next_page())
            assert [entry.value for page in pages for entry in page or ()] == [1, 2]

    asyncio.run(run())


def test_a_modified_list_hides_no_change(client: Client) -> None:
    with client.services.register("modified", "one", "127.0.0.1", 80) as one, client.services.watch("modified") as watch:
        watch.next(TIMEOUT).pop()
        one.close()
        assert watch.next(TIMEOUT) == []


def test_a_service_watch_delivers_complete_and_independent_lists(client: Client) -> None:
    services = client.services
    with services.register("lists", "b", "127.0.0.1", 80, tags=["blue"]), services.watch("lists") as watch:
        watch.next(TIMEOUT)[0].tags.clear()
        with services.register("lists", "a", "127.0.0.1", 81):
            assert [(found.id, found.tags) for found in watch.next(TIMEOUT)] == [("a", []), ("b", ["blue"])]
        assert watch.next(TIMEOUT) == services.instances("lists")


def test_the_cluster_runs_a_health_check(client: Client, node: Cluster) -> None:
    port = int(node.endpoints[0].rpartition(":")[2])
    with client.services.register("checked", "one", "127.0.0.1", port, check=caucus.HealthCheck(http="/healthz", interval=1)):
        eventually(lambda: client.services.instances("checked", healthy=True))


def test_topics(client: Client) -> None:
    topics = client.topics
    with topics.subscribe("news") as stream, topics.subscribe("news", key="k") as filtered:
        assert topics.publish("news", "a", b"\xff") == range(2)
        topics.publish("news", {"n": 1}, key="k")
        messages = [stream.next(TIMEOUT) for _ in range(3)]
        assert filtered.next(TIMEOUT) == messages[2]
    assert [message.value for message in messages] == ["a", b"\xff", {"n": 1}]
    assert topics.read("news", 1, limit=1) == messages[1:2]
    topics.delete("news")
    assert topics.read("news") == []


def test_a_subscription_counts_the_messages_that_retention_removed(client: Client) -> None:
    client.topics.set_retention("short", messages_max=1)
    for number in range(4):
        client.topics.publish("short", number)
    eventually(lambda: client.topics.offsets("short") == range(3, 4))
    with client.topics.subscribe("short", 1) as stream:
        message = stream.next(TIMEOUT)
    assert (message.offset, message.skipped) == (3, 2)


def test_consumers(client: Client) -> None:
    topics = client.topics
    topics.publish("jobs", "a", "b")
    topics.create_consumer("jobs", "single")
    topics.ack("jobs", "single", 0)
    topics.create_consumer("jobs", "single")
    for expected in ("b", "a"):
        with topics.consume("jobs", "single") as stream:
            assert stream.next(TIMEOUT).value == expected
        topics.seek("jobs", "single", 0)
    topics.create_consumer("jobs", "pool", shared=True)
    assert [topics.fetch("jobs", "pool", member, visible=600)[0].value for member in "xy"] == ["a", "b"]
    assert topics.fetch("jobs", "pool", "z", wait=0.1) == []
    topics.delete_consumer("jobs", "pool")
    with pytest.raises(caucus.NotFoundError):
        topics.ack("jobs", "pool", 0)
