"""Checks a routing rule after a compaction, which makes the groups send that compaction to each other."""

import contextlib
import json
import urllib.request
import uuid
from collections.abc import Iterator

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster

KEYS = 20
SILENCE_S_MAX = 10


def check_rule(cluster: MixedCluster, node: int) -> None:
    """Spreads a directory over all groups. Open watches of both orders must receive its keys through every node."""
    prefix = f"/routed-{uuid.uuid4().hex}/"
    keys = [f"{prefix}{number:02}" for number in range(KEYS)]
    with contextlib.ExitStack() as stack:
        urls = [f"http://{endpoint}/v1/watch?prefix={prefix}{order}"
                for endpoint in cluster.endpoints for order in ("", "&order=group")]
        requests = [urllib.request.Request(url, headers={"accept": "application/x-ndjson"}) for url in urls]
        streams = [stack.enter_context(urllib.request.urlopen(request, timeout=SILENCE_S_MAX)) for request in requests]
        cluster.call(node, "PUT", f"/v1/routes?prefix={prefix}", {"rule": "key"})
        for key in keys:
            cluster.call(node, "PUT", f"/v1/kv/{key}", 1)
        for url, stream in zip(urls, streams, strict=True):
            if sorted(received := changed_keys(stream)) != keys:
                raise Failed(f"{url} received {received} after a change of the routing rules")
    if cluster.statuses(keys) != {200}:
        raise Failed("a key is unreadable after a change of the routing rules")


def changed_keys(lines: Iterator[bytes]) -> list[str]:
    keys: list[str] = []
    for line in lines:
        message = json.loads(line)
        if message["event"] == "end":
            raise Failed(f"a watch has ended after a change of the routing rules: {message}")
        keys += [change["key"] for change in message.get("changes", [])]
        if len(keys) >= KEYS:
            break
    return keys
