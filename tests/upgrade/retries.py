"""Retries the writes whose fingerprint changes at level 14: across an upgrade, its finalization and a failover."""

import json
import pathlib
import signal

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster, eventually


class Retries:
    """Each name selects its own objects, and is the idempotency key of their writes."""

    def __init__(self, cluster: MixedCluster) -> None:
        self.cluster = cluster
        self.originals: list[tuple[str, str, str, tuple[int, str]]] = []
        self.levels: dict[str, int] = {}

    def send(self, node: int, name: str, method: str, target: str) -> tuple[int, str]:
        body = None if method == "DELETE" else json.dumps({"metadata": 1})
        return self.cluster.ask(node, method, target, body, {"idempotency-key": name})

    def write(self, node: int, name: str, level: int) -> None:
        self.levels[name] = level
        joined = {member: self.cluster.call(node, "POST", f"/v1/members/{name}", {"id": member, "ttl": 3600})["joined"]
                  for member in "ab"}
        writes = [("PUT", f"/v1/config/{name}/a?timeout=9&comment=x+y&author=%61"),
                  ("POST", f"/v1/topics/{name}/message?key=%6b"),
                  ("PUT", f"/v1/members/{name}/a?joined={joined['a']}"),
                  ("PUT", f"/v1/members/{name}/b?joined={joined['b']}"),
                  ("DELETE", f"/v1/members/{name}/b?joined={joined['b']}")]
        if level >= RELEASE_0_5_LEVEL:
            # This write is recorded, and its parameters are not in canonical order.
            writes.append(("PUT", f"/v1/config/{name}/b?schema=true&force=%74rue"))
        for method, target in writes:
            response = self.send(node, name, method, target)
            if response[0] >= 300:
                raise Failed(f"{method} {target} failed: {response}")
            self.originals.append((name, method, target, response))

    def check(self, has_history: bool = True) -> None:
        """Repeats every write through every node."""
        for node in self.cluster.nodes:
            for name, method, target, original in self.originals:
                retry = self.send(node, name, method, target)
                # Below level 13, a group stores no results, so a retry reads them from the history.
                may_forget = not has_history and self.levels[name] < RELEASE_0_5_LEVEL
                if retry != original and not (may_forget and '"code":"results_forgotten"' in retry[1]):
                    raise Failed(f"the retry of {method} {target} on node {node} returned {retry}, not {original}")

    def respell(self, name: str) -> None:
        """Gives the later retries of a name another timeout, and the reverse order of parameters."""
        for at, (known, method, target, original) in enumerate(self.originals):
            path, query = target.split("?")
            if known == name:
                pairs = [pair for pair in query.replace("+", "%20").split("&") if not pair.startswith("timeout=")]
                self.originals[at] = (name, method, f"{path}?{'&'.join(reversed(pairs))}&timeout=8", original)


def upgrade_with_retries(cluster: MixedCluster, new: pathlib.Path) -> None:
    old_level = cluster.call(1, "GET", "/v1/cluster").get("level", 1)
    retries = Retries(cluster)
    retries.write(1, "old", old_level)
    cluster.binary = new
    for node in sorted(cluster.nodes):
        cluster.kill(node, signal.SIGTERM)
        cluster.restart(node)
        retries.write(node, f"upgraded{node}", old_level)
        retries.check()
    level = cluster.call(1, "POST", "/v1/cluster/upgrade")["level"]
    eventually("the new level", lambda: cluster.call(1, "GET", "/v1/cluster")["level"] == level)
    retries.write(1, "finalized", level)
    retries.check()
    retries.respell("finalized")
    retries.check()
    with MixedCluster("standby", cluster.directory, new) as standby:
        standby.command("cluster", "status", "--wait", "--wait-timeout", "60")
        standby.command("follow", "caucus", "--wait", "--from", ",".join(cluster.endpoints))
        standby.command("follow", "promote", "--yes")
        retries.cluster = standby
        retries.check(has_history=False)
    print(f"all {len(retries.originals)} writes of levels {old_level} and {level} are recognized", flush=True)
