"""Resumes watches through every node, so that the routers of each release read history from the leaders of the other."""

import contextlib
import json
import time
import urllib.request
from collections.abc import Iterator

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster

VERSIONS = 3
SILENCE_S_MAX = 10


def check_resumed_watches(cluster: MixedCluster, node: int) -> None:
    """Watches a key of each group from each of its revisions. Every watch must receive its history, and then a new change."""
    def put(key: str) -> int:
        return int(cluster.call(node, "PUT", f"/v1/kv/{key}", 1)["revision"])

    history = {key: [put(key) for _ in range(VERSIONS)] for key in cluster.key_per_group().values()}
    watches = [(f"http://{endpoint}/v1/watch?{kind}={key}&from={revisions[first]}", key, first)
               for endpoint in cluster.endpoints for key, revisions in history.items()
               for kind in ("key", "prefix") for first in range(VERSIONS)]
    with contextlib.ExitStack() as stack:
        requests = [urllib.request.Request(url, headers={"accept": "application/x-ndjson"}) for url, _, _ in watches]
        streams = [stack.enter_context(urllib.request.urlopen(request, timeout=SILENCE_S_MAX)) for request in requests]
        for key, revisions in history.items():
            revisions.append(put(key))
        for (url, key, first), stream in zip(watches, streams, strict=True):
            expected = history[key][first:]
            if (received := revisions_through(stream, expected[-1])) != expected:
                raise Failed(f"{url} received the revisions {received} instead of {expected}")


def revisions_through(lines: Iterator[bytes], last: int) -> list[int]:
    deadline = time.monotonic() + SILENCE_S_MAX
    revisions: list[int] = []
    for line in lines:
        message = json.loads(line)
        revisions += [message["revision"]] * len(message.get("changes", []))
        if last in revisions or time.monotonic() > deadline:
            break
    return revisions
