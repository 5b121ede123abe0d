"""Checks backups, point-in-time restore and undo under the compactions of a real kube-apiserver.

The API server compacts every ten seconds, and Caucus takes a scheduled backup every minute. All other settings of the
history have their defaults. Each backup after the first must be incremental, ordinary clients must not read compacted
revisions, and `kv undo` and `restore --to-time` must reach moments before the last compaction. A run takes three minutes.
"""

import argparse
import base64
import json
import pathlib
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from lib.pyharness import cli
from lib.pyharness.cluster import ALL_ROLES, REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import Failed, await_condition
from long.applications import kube_release
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, ApiServer

COMPACTION_INTERVAL_S = 10
BACKUP_INTERVAL_S = 60
# The API server reads the compacted revision at this interval, and only then drops the snapshots of its watch cache.
SNAPSHOT_POLL_S = 15
KEY_PREFIX = "/registry/configmaps/default/"
MEMORY_GIB = 2
OBJECTS = 12

# The uid and the data of each ConfigMap, by name.
Objects = dict[str, tuple[str, dict[str, str]]]


@dataclass(frozen=True)
class Moment:
    """The ConfigMaps at the end of a second."""

    second: str
    revision: int
    objects: Objects


def config_maps(server: ApiServer) -> Objects:
    items = json.loads(server.read(CONFIG_MAPS_PATH))["items"]
    return {item["metadata"]["name"]: (item["metadata"]["uid"], item["data"]) for item in items}


def change(server: ApiServer, generation: int) -> Moment:
    """Deletes a third of the ConfigMaps, overwrites another third, and creates new ones. Returns after the current second."""
    data = {"generation": str(generation)}
    names = sorted(config_maps(server))
    for name in names[0::3]:
        server.read(f"{CONFIG_MAPS_PATH}/{name}", "DELETE")
    for name in names[1::3]:
        server.read(f"{CONFIG_MAPS_PATH}/{name}", "PATCH", {"data": data})
    for number in range(OBJECTS):
        server.read(CONFIG_MAPS_PATH, "POST", {"metadata": {"name": f"map-{generation}-{number}"}, "data": data})
    moment = Moment(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), server.store.revision(), config_maps(server))
    time.sleep(1.5)
    return moment


def compaction_target(store: Cluster) -> int:
    """The API server stores the revision of each compaction just before it calls Compact."""
    found = store.request("/v3/kv/range", {"key": base64.b64encode(b"compact_rev_key").decode()}).get("kvs")
    return int(base64.b64decode(found[0]["value"])) if found else 0


def await_compaction(store: Cluster, revision: int) -> None:
    """Waits for a compaction above this revision, and for the start of the next one, which shows that Compact has returned."""
    await_condition(f"compaction above {revision}", lambda: compaction_target(store) > revision, 4 * COMPACTION_INTERVAL_S)
    target = compaction_target(store)
    await_condition(f"compaction above {target}", lambda: compaction_target(store) > target, 4 * COMPACTION_INTERVAL_S)
    note(f"the API server has compacted to revision {target}")


def backups(store: Cluster) -> list[dict[str, Any]]:
    listed = store.request("/v1/backups")
    if "failure" in listed:
        raise Failed(f"a scheduled backup failed: {listed['failure']}")
    return list(listed["backups"])


def await_backup(store: Cluster) -> None:
    """Waits for a backup that includes the current revision."""
    revision = store.revision()
    await_condition(f"backup of revision {revision}", lambda: any(one["revision"] >= revision for one in backups(store)),
                    2 * BACKUP_INTERVAL_S)
    note(f"a backup includes revision {revision}")


def first_lines(url: str, body: object, count: int) -> bytes:
    """The start of a response, which may be a stream or an error."""
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(url, data, REQUEST_TIMEOUT_S) as response:
            return b"".join(response.readline() for _ in range(count))
    except urllib.error.HTTPError as error:
        return error.read()


def check_floor(store: Cluster, revision: int) -> None:
    """Every node must refuse reads and watches at a compacted revision, although it still holds that history."""
    span = {"key": base64.b64encode(KEY_PREFIX.encode()).decode(), "range_end": "AA=="}
    requests = [("/v3/kv/range", span | {"revision": revision}, b"has been compacted"),
                ("/v3/watch", {"create_request": span | {"start_revision": revision}}, b'"compact_revision"'),
                (f"/v1/kv?prefix={KEY_PREFIX}&revision={revision}", None, b'"compacted"')]
    for endpoint in store.endpoints:
        for path, body, refusal in requests:
            # A watch confirms its creation first.
            if refusal not in (response := first_lines(f"http://{endpoint}{path}", body, 2)):
                raise Failed(f"{endpoint}{path} did not refuse revision {revision}: {response[:200]!r}")


def check_expiry(server: ApiServer, revision: int) -> None:
    await_condition(f"410 Gone at {revision}", lambda: server.is_expired(CONFIG_MAPS_PATH, revision), 2 * SNAPSHOT_POLL_S)


def check_objects(server: ApiServer, moment: Moment) -> None:
    found = config_maps(server)
    if wrong := sorted(name for name in found | moment.objects if found.get(name) != moment.objects.get(name)):
        raise Failed(f"{len(wrong)} ConfigMaps differ from those of {moment.second}: {', '.join(wrong[:5])}")


def check_undo(server: ApiServer, moment: Moment) -> None:
    server.store.command("kv", "undo", "--prefix", KEY_PREFIX, "--to-time", moment.second, "--yes")
    check_objects(server, moment)


def check_chain(store: Cluster) -> None:
    """The API's name for an incremental backup is `changes`."""
    kinds = [backup["kind"] for backup in backups(store)]
    if len(kinds) < 3 or kinds != ["full", *["changes"] * (len(kinds) - 1)]:
        raise Failed(f"the backups are: {', '.join(kinds)}")


def check_restore(options: argparse.Namespace, release: kube_release.Release, directory: pathlib.Path, moment: Moment) -> None:
    with Cluster("restored", directory, options.caucus, roles=(ALL_ROLES,)) as store:
        store.command("restore", directory / "backups", "--to-time", moment.second)
        with ApiServer(release, store, MEMORY_GIB) as server:
            check_objects(server, moment)


def exercise(options: argparse.Namespace, release: kube_release.Release, directory: pathlib.Path) -> list[str]:
    """Runs all checks, and returns the names of those that failed."""
    failed = []

    def check(name: str, step: Callable[[], None]) -> None:
        try:
            step()
            note(f"passed: {name}")
        except Failed as error:
            note(f"FAILED: {name}: {error}")
            failed.append(name)

    settings = [f"backup.to={directory / 'backups'}", f"backup.every_minutes={BACKUP_INTERVAL_S // 60}"]
    with (Cluster("caucus", directory, options.caucus, settings) as store,
          ApiServer(release, store, MEMORY_GIB, COMPACTION_INTERVAL_S) as server):
        await_condition("first backup", lambda: backups(store), BACKUP_INTERVAL_S)
        await_compaction(store, change(server, 0).revision)
        # A backup releases the history before it, so the changes and the undo must fall between the same two backups.
        await_backup(store)
        restored, undone, last = (change(server, generation) for generation in (1, 2, 3))
        await_compaction(store, last.revision)
        check("ordinary clients get `compacted`", lambda: check_floor(store, undone.revision))
        check("`kv undo` reaches a compacted moment", lambda: check_undo(server, undone))
        await_backup(store)
        check("the API server's clients get 410 Gone", lambda: check_expiry(server, undone.revision))
        check("all backups after the first are incremental", lambda: check_chain(store))
    check("`restore --to-time` reaches a compacted moment", lambda: check_restore(options, release, directory, restored))
    return failed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    kube_release.add_arguments(parser)


def run(options: argparse.Namespace) -> int:
    release = kube_release.select(options)
    with cli.scratch(options) as directory:
        if failed := exercise(options, release, directory):
            raise Failed(f"these checks failed with Kubernetes {release.version}: {'; '.join(failed)}")
    print(f"All checks passed with Kubernetes {release.version}.")
    return 0
