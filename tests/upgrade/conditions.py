"""Sends conditional and keyed writes through a node of the new release, and reads their effects through every node."""

import json
import uuid
from typing import Any

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster


def check_conditions(cluster: MixedCluster, node: int) -> None:
    name = uuid.uuid4().hex
    key = f"/v1/kv/{name}"

    def send(method: str, path: str, body: Any, headers: dict[str, str] | None = None, *, holds: bool = True) -> Any:
        status, text = cluster.ask(node, method, path, body if isinstance(body, str) else json.dumps(body), headers)
        if status not in ({200, 201} if holds else {412}):
            raise Failed(f"{method} {path} with {body} got status {status} on node {node}: {text}")
        return json.loads(text)

    def expect(path: str, field: str, value: Any) -> None:
        for reader in cluster.nodes:
            status, text = cluster.ask(reader, "GET", path)
            if status != (404 if value is None else 200) or json.loads(text).get(field) != value:
                raise Failed(f"node {reader} does not show {value} for {path}: {text}")

    old = send("PUT", key, 1)["revision"]
    new = send("POST", f"{key}/increment", {}, {"if-match": f'"{old}"'})["revision"]
    send("POST", f"{key}/increment", {}, {"if-match": f'"{old}"'}, holds=False)
    send("POST", "/v1/txn", {"then": [{"delete": {"key": name, "if_revision": old}}]}, holds=False)
    expect(key, "value", 2)
    send("POST", "/v1/txn", {"then": [{"delete": {"key": name, "if_revision": new}}]})
    expect(key, "value", None)

    # The comparison has whitespace that the stored value lacks.
    send("PUT", key, '{"a":1}')
    send("POST", "/v1/txn", {"if": [{"key": name, "value": {"a": 1}}], "then": [{"delete": {"key": name}}]})
    expect(key, "value", None)

    # The catalog evaluates the condition and keeps the roles.
    user = f"/v1/users/{name}"
    send("PUT", user, {"roles": ["root"]}, {"if-none-match": "*"})
    send("PUT", user, {"roles": []}, {"if-none-match": "*"}, holds=False)
    send("PUT", user, {}, {"if-match": "*"})
    expect(user, "roles", ["root"])
    cluster.ask(node, "DELETE", user)
    expect(user, "roles", None)

    # A role keeps its cost limit when a client omits it.
    role, limits = f"/v1/roles/{name}", {"bytes_per_s": 1000}
    send("PUT", role, {"limits": limits})
    send("PUT", role, {})
    expect(role, "limits", limits)
    cluster.ask(node, "DELETE", role)
    expect(role, "limits", None)

    # The late retry receives the recorded response, and does not run again.
    topic = f"/v1/topics/{name}"
    for count, headers in ((1, {"idempotency-key": name}), (2, None), (1, {"idempotency-key": name})):
        send("PUT", topic, {"retention": {"messages_max": count}}, headers)
    expect(topic, "retention", {"messages_max": 2})

    # A topic has a generation, whichever release has created or deleted it.
    for writer in cluster.nodes:
        _, text = cluster.ask(writer, "POST", f"{topic}/messages", json.dumps({"messages": [{"value": 1}]}))
        send("PUT", f"{topic}/consumers/c", {})
        send("POST", f"{topic}/consumers/c/ack", {"offset": 0}, {"caucus-generation": str(json.loads(text)["revision"])})
        expect(f"{topic}/consumers/c", "acked", 1)
        cluster.ask(writer, "DELETE", topic)
        expect(topic, "next", 0)
