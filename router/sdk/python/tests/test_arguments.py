"""Arguments of the wrong type or size."""

import asyncio
import datetime
import math
import ssl
from collections.abc import Callable
from typing import Any

import pytest

from caucus import Client, ServerError, TransportError, txn
from caucus._encoding import JSON, _warn_of_double_encoding
from caucus._http import _translated
from cluster import HOST

ANY: Any = txn

REJECTED: list[tuple[Callable[[Any], object], str]] = [
    (lambda client: client.services.register("a", "b", HOST, 80, tags="blue"), "`tags` must be a list of str, not str"),
    (lambda client: client.services.register("a", "b", HOST, 80, tags={"a": "b"}), "`tags` must be a list of str, not dict"),
    (lambda client: client.services.instances("a", tag=["blue"]), "`tag` must be str or None, not list"),
    (lambda client: client.services.instances("a", healthy="no"), "`healthy` must be bool, not str"),
    (lambda client: client.config.publish({}, delete="a/b"), "`delete` must be a list of str, not str"),
    (lambda client: client.config.effective(["a", "b"]), "`layers` must be str, not list"),
    (lambda client: client.config.put("a/b", 1, if_version=False), "`if_version` must be an integer or None, not False"),
    (lambda client: client.get(None), "`key` must be str or bytes, not None"),
    (lambda client: client.items(["/a", "/b"]), "`prefix` must be str or bytes or None, not list"),
    (lambda client: client.delete_prefix(None), "`prefix` must be str, not None"),
    (lambda client: client.put("/a", 1, lease=client.lease(1)), "`lease` must be str or None, not Lease"),
    (lambda client: client.put("/a", 1, lease=255), "`lease` must be str or None, not int"),
    (lambda client: client.transact([txn.put("/a", 1)]), "each item of `when` must be Compare, not Operation"),
    (lambda client: client.transact(then=txn.put("/a", 1)), "`then` must be a list of Operation, not Operation"),
    (lambda client: client.lock("a", wait=True), "`wait` must be a number of seconds or None, not True"),
    (lambda client: client.lock("a", wait=math.nan), "`wait` must be a number of seconds or None, not nan"),
    (lambda client: client.lease(2.5), "`ttl` must be an integer, not 2.5"),
    (lambda client: client.lease(datetime.timedelta(seconds=5)), "`ttl` must be an integer, not timedelta"),
    (lambda client: client.lease(1).on_lost(asyncio.sleep), "`callback` must be a plain function, not a coroutine function"),
    (lambda client: client.watch("/a").next("5"), "`timeout` must be a number of seconds or None, not str"),
    (lambda _: ANY.number("/a", ">", 0.5), "`operand` must be an integer, not 0.5"),
]


@pytest.mark.parametrize(("call", "message"), REJECTED, ids=range(len(REJECTED)))
def test_a_wrong_type_names_the_argument(client: Client, call: Callable[[Any], object], message: str) -> None:
    with pytest.raises(TypeError) as failed:
        call(client)
    assert str(failed.value) == message


@pytest.mark.parametrize(
    ("endpoints", "options", "message"),
    [
        (HOST, {"timeout": None}, "`timeout` must be a number of seconds, not None"),
        (HOST, {"hints": "false"}, "`hints` must be bool or a plain function, not str"),
        (None, {}, "`endpoints` must be str or a list of str, not None"),
        ((HOST, 7400), {}, "each item of `endpoints` must be str, not int"),
    ],
)
def test_a_wrong_type_names_the_option(endpoints: Any, options: dict[str, Any], message: str) -> None:
    with pytest.raises(TypeError) as failed:
        Client(endpoints, **options)
    assert str(failed.value) == message


def test_an_unambiguous_value_of_another_type_keeps_its_meaning(client: Any) -> None:
    revision = client.put(bytearray(b"/lenient"), 1, if_revision="0")
    client.put("/lenient", 2, if_revision=str(revision))
    assert client.increment(b"/lenient", 2.0) == 4
    with client.services.register("lenient", 17, HOST, "80", tags=iter(["blue"])), client.lock("lenient", wait=False):
        (instance,) = client.services.instances("lenient", healthy=None)
    assert (instance.id, instance.port, instance.tags) == ("17", 80, ["blue"])


@pytest.mark.parametrize("value", [{1: 2, "1": 3}, [({"a": {"true": 0, True: 1}},)], {None: 0, "null": 1}, {"0.5": 0, 0.5: 1}])
def test_keys_that_collide_in_json_are_rejected(client: Client, value: object) -> None:
    client.put("/colliding", {1: 2, "2": 3})
    for write in (lambda: client.put("/colliding", value), lambda: client.transact(then=[txn.put("/colliding", value)])):
        with pytest.raises(ValueError, match="are the same name in JSON"):
            write()
    stored = client.get("/colliding")
    assert stored is not None
    assert stored.value == {"1": 2, "2": 3}


@pytest.mark.parametrize("length", [5000, 100_000, 1_000_000])
def test_a_long_key_names_the_limit(client: Client, length: int) -> None:
    key = "/" + "k" * length
    for call in (lambda: client.get(key), lambda: client.put(key, 1), lambda: client.delete(key)):
        with pytest.raises(ServerError, match="at most 4096 bytes") as failed:
            call()
        assert len(str(failed.value)) < 1000 and failed.value.outcome == "not_applied"


def test_an_error_without_a_body_names_its_status(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("caucus._http._TARGET_BYTES_MAX", math.inf)
    with pytest.raises(ServerError, match="http_414: URI Too Long"):
        client.get("k" * 70_000)


def test_an_address_that_the_certificate_lacks_names_the_required_type() -> None:
    with pytest.raises(TransportError, match="with `IP:`, not with `DNS:`"), _translated("GET /", is_write=False):
        raise ssl.SSLCertVerificationError(1, f"IP address mismatch, certificate is not valid for '{HOST}'.")


def test_serialized_json_in_a_string_causes_one_warning(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    writes: list[Callable[..., object]] = [client.put, client.config.put, client.config.validate, txn.put]
    for write in writes:
        _warn_of_double_encoding.cache_clear()
        caplog.clear()
        for value, warnings in ((b"[1]", 0), ("text", 0), ("[1]", 1), ("[2]", 1)):
            write("twice/encoded", value, content_type=JSON)
            assert caplog.text.count("stored as a JSON string") == warnings
    stored = client.get("twice/encoded")
    assert stored is not None and stored.value == "[2]"
