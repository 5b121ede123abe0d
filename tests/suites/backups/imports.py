"""Imports into the cluster that is in use. The neighbour serves as the etcd and the ZooKeeper source."""

import base64
import contextlib
import json
import urllib.request
from collections.abc import Callable
from random import Random

from lib.pyharness.cluster import REQUEST_TIMEOUT_S
from suites.backups.command import Command, Operation
from suites.backups.restores import OCCUPIED, Copy
from suites.backups.world import World
from suites.backups.zookeeper import lagging_server
from upgrade.znodes import SET_DATA, Session, number, sized

TREE = "/@zk/main/"
ZNODES = (b"/a", b"/a/b", b"/c")
FOREIGN_FILE = "a different file"


def new_copy(world: World, random: Random) -> Copy:
    prefix = f"/{world.name('source')}/"
    world.neighbour.write({f"{prefix}permanent": world.name("neighbour")})
    for _ in range(3):
        world.write(random, world.neighbour, prefix)
    world.neighbour.observe()
    return Copy(world, world.neighbour, prefix, world.main, prefix)


def run_import(copy: Copy, operation: str, arguments: list[object], check: Callable[[Copy, Command], None],
               random: Random) -> Operation:
    """Repeats an import after each fault. A resume file is sometimes used once more, for the same or another cluster."""
    world, resumes = copy.world, "--resume" in arguments
    copy.overwrites = "--snapshot" not in arguments
    for attempt in range(3):
        command = Command(operation, *arguments, *copy.target.options, steps=0 if attempt == 2 else 20 if resumes else 5)
        yield command
        if world.succeeded(command, {OCCUPIED: "--snapshot" in arguments and copy.is_contested(command)}):
            check(copy, command)
            break
        yield None
        world.verdict.event("repetition")
        if "--snapshot" in arguments:
            copy.clear()
    else:
        yield from copy.abandon()
        return
    if resumes and random.random() < 0.5:
        if is_foreign := random.random() < 0.5:
            copy = Copy(world, copy.source, copy.prefix, world.add_empty_store(random), copy.to_prefix)
        world.verdict.event("reused resume file")
        yield (command := Command(operation, *arguments, *copy.target.options, steps=0))
        if world.succeeded(command, {FOREIGN_FILE: is_foreign}):
            check(copy, command)
        if is_foreign:
            world.remove_store(copy.target)


def import_keys(copy: Copy, operation: str, arguments: list[object], check: Callable[[Copy, Command], None],
                random: Random) -> Operation:
    """Runs an import while clients write to its source and its target."""
    copy.world.sources.append(copy.prefix)
    copy.world.targets.append(copy.prefix)
    yield from run_import(copy, operation, arguments, check, random)
    copy.world.sources.remove(copy.prefix)
    copy.world.targets.remove(copy.prefix)
    copy.source.clear(copy.prefix)
    copy.target.clear(copy.prefix)


def at_one_revision(first: int, last: int | None = None) -> Callable[[Copy, Command], None]:
    def check(copy: Copy, command: Command) -> None:
        wrong = [copy.compare(state, "value") for state in copy.source.between(first, last or copy.source.latest, copy.prefix)]
        copy.world.require(not all(wrong), "wrong-state", f"after {command}, {wrong[0]}")

    return check


def import_etcd(world: World, random: Random) -> Operation:
    copy = new_copy(world, random)
    yield from import_keys(copy, "import-etcd", ["import", "etcd", "--from", f"http://{copy.source.endpoints[0]}", "--prefix",
                                                 copy.prefix, "--resume", world.file("resume")],
                           at_one_revision(copy.source.latest), random)


def import_file(world: World, random: Random) -> Operation:
    copy, file = new_copy(world, random), world.file("lines")
    revision = copy.source.latest
    file.write_text("".join(json.dumps({"key": key, "value": record.value}) + "\n"
                            for key, record in copy.source.at(revision, copy.prefix).items()))
    check = at_one_revision(revision, revision)
    yield from import_keys(copy, "import-file", ["kv", "import", file, "--batch", 2], check, random)


def import_snapshot(world: World, random: Random) -> Operation:
    copy, file = new_copy(world, random), world.file("snapshot")
    first = copy.source.latest
    url = f"http://{copy.source.endpoints[0]}/v3/maintenance/snapshot"
    with urllib.request.urlopen(url, b"{}", REQUEST_TIMEOUT_S) as lines:
        file.write_bytes(b"".join(base64.b64decode(json.loads(line)["result"]["blob"]) for line in lines))
    copy.source.observe()
    revisions = range(first, copy.source.latest + 1)

    def check(copy: Copy, command: Command) -> None:
        matching = (at for at in revisions if not copy.compare(copy.source.at(at, copy.prefix), "value"))
        copy.check(command, next(matching, first), "version")
        copy.check_backups(command)

    arguments = ["import", "etcd", "--snapshot", file, "--prefix", copy.prefix]
    yield from import_keys(copy, "import-snapshot", arguments, check, random)


def import_zookeeper(world: World, random: Random) -> Operation:
    """A znode changes just after its first read. Another pass must follow, and must see that change on a lagging server."""
    source, tree, value = world.neighbour, world.name("tree"), world.name("znode")
    endpoint = source.listeners["zookeeper"][0]
    if not source.at(source.latest, TREE):
        source.authors.append(lambda change: change.key.startswith(TREE))
        with contextlib.ExitStack() as stack:
            session = Session(endpoint, stack)
            for path in ZNODES:
                session.create(path)
                session.call(SET_DATA, path, sized(world.name("znode").encode()) + number(-1))
        source.observe()
        source.authors.pop()
    unchanged, encodings = [random.choice(ZNODES)], (value, base64.b64encode(value.encode()).decode())
    source.authors.append(lambda change: change.after is not None and change.after.value in encodings)

    def change_once(path: bytes) -> None:
        if path in unchanged:
            unchanged.clear()
            with contextlib.ExitStack() as stack:
                Session(endpoint, stack).call(SET_DATA, path, sized(value.encode()) + number(-1))
            world.verdict.event("lagging server", path)

    def check(copy: Copy, command: Command) -> None:
        changed = min(at for at, state in source.states if any(record.value in encodings for record in state.values()))
        at_one_revision(changed)(copy, command)

    server = world.stack.enter_context(lagging_server(endpoint, change_once))
    yield from run_import(Copy(world, source, TREE, world.main, f"/@zk/{tree}/"), "import-zookeeper",
                          ["import", "zookeeper", "--from", server, "--into", tree, "--resume", world.file("resume")],
                          check, random)
