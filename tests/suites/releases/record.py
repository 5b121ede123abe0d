"""Writes the fixture of a release. A release that stores a new kind of data adds a write and a read here."""

import contextlib
import pathlib
import signal

from lib.pyharness.system import Failed
from suites.releases import fixture
from suites.releases.cluster import ReleaseCluster
from upgrade.znodes import SEQUENTIAL, SET_DATA, Session, number, sized

# No other test allocates this port.
PORT = 32_200
TTL_S = 30_000_000
WRITES: list[tuple[str, str, object]] = [
    ("PUT", "kv/%2Fapp%2Fname", "Caucus"),
    ("PUT", "kv/%2Fapp%2Fname", "Caucus, again"),
    ("PUT", "kv/%2Fapp%2Flimits", {"cpu": 2}),
    ("PUT", "kv/%2F%C3%BCber%2Fa%20b%25", ""),
    ("PUT", "kv/%2Fgone", "x"),
    ("DELETE", "kv/%2Fgone", None),
    ("POST", "kv/%2Fcounts%2Fvisits/increment", {"by": 42}),
    *(("PUT", f"kv/%2Fjobs%2F{job}", "queued") for job in range(8)),
    *(("PUT", f"kv/%2Fpods%2Fall%2F{pod}", f"pod {pod} " * 1000) for pod in range(8)),
    ("POST", "locks/release/acquire", {"ttl": TTL_S, "owner": "deployer"}),
    ("POST", "elections/release/campaign", {"ttl": TTL_S, "value": "a"}),
    ("PUT", "counters/tickets", {"value": 7}),
    ("PUT", "barriers/gate", None),
    ("PUT", "config/app/db/pool?author=ops&comment=first", {"size": 5}),
    ("PUT", "config/app/db/pool?author=ops&comment=second", {"size": 9}),
    ("PUT", "config/app/db/pool?schema", {"properties": {"size": {"maximum": 100}}}),
    ("PUT", "config/app/*.yml?schema", {"x-caucus-formats": ["yaml"], "required": ["name"]}),
    ("PUT", "config/app/pool.yml", "name: main\n"),
    ("PUT", "services/web/one", {"address": "127.0.0.1", "port": 80, "tags": ["blue"], "ttl": TTL_S}),
    ("PUT", "services/cache/one", {"address": "127.0.0.1", "port": 81, "weight": 5, "ttl": TTL_S}),
    ("PUT", "services/cache/one/maintenance", {"reason": "disk replacement"}),
    ("PUT", "services/db/one", {"address": "127.0.0.1", "port": PORT, "check": {"tcp": PORT, "interval": 600, "failures": 9}}),
    ("POST", "topics/news/messages", {"messages": [{"value": f"m{offset}"} for offset in range(5)]}),
    ("PUT", "topics/news/consumers/reader", {"from": "first"}),
    ("POST", "topics/news/consumers/reader/ack", {"offset": 2}),
    ("POST", "members/workers", {"ttl": TTL_S, "id": "w1", "metadata": {"zone": "a"}}),
]
COMMANDS = [
    "role set app --readwrite /app/ --read /shared/ --requests-per-s 100",
    "user set ann --roles app --new-password released",
    "quota set /app/ --keys 1000",
    "split /pods/all/ --at /pods/all/4 --wait",
    "group add",
    "group remove 1 --wait",
]
READS = [
    "kv?prefix=/app/", "kv?prefix=/counts/", "kv?prefix=/jobs/", "kv?prefix=/pods/", "kv/%2F%C3%BCber%2Fa%20b%25",
    "kv/%2Fapp%2Fname?history", "kv/%2Fgone?history", "kv/%2Fleased%2Fkey", "locks/release", "elections/release/leader",
    "counters/tickets", "barriers/gate", "config/app/db/pool", "config/app/db/pool?history", "config/app/db/pool?schema",
    "config/app/*.yml?schema", "config/app/pool.yml", "services/web", "services/cache/one", "services/db/one",
    "topics/news/messages?from=first", "topics/news/consumers/reader", "members/workers", "users", "roles", "quotas", "routes",
]


def populate(cluster: ReleaseCluster) -> list[fixture.Exchange]:
    """Stores each kind of data, and then moves the vnodes of one group. Returns the exchanges with idempotency keys."""
    cluster.command("route", "set", "/jobs/", "key")
    for method, path, body in WRITES:
        cluster.call(method, f"/v1/{path}", body)
    grant = cluster.call("POST", "/v1/leases", {"ttl": TTL_S}, "grant")
    cluster.call("PUT", f"/v1/kv/%2Fleased%2Fkey?lease={grant['response']['lease']}", "attached")
    with contextlib.ExitStack() as stack:
        session = Session(cluster.listeners["zookeeper"][0], stack)
        session.create(b"/kafka")
        session.create(b"/kafka/seq-", SEQUENTIAL)
        session.create(b"/kafka/seq-", SEQUENTIAL)
        session.call(SET_DATA, b"/kafka", sized(b"two") + number(0))
    keyed = cluster.write_keyed("flushed")
    for command in COMMANDS:
        cluster.command(*command.split())
    return [grant, *keyed]


def record(release: str, directory: pathlib.Path, binary: pathlib.Path) -> None:
    with ReleaseCluster(release, directory, binary, PORT) as cluster:
        exchanges = populate(cluster)
        # A shutdown flushes the state. Later changes bypass the WAL, so a crash leaves them only in the Raft log.
        cluster.kill_all(signal.SIGINT)
        cluster.launch_all()
        cluster.command("cluster", "status", "--wait")
        tables = set(cluster.directory.rglob("*.sst"))
        exchanges += cluster.write_keyed("unapplied")
        exchanges += [cluster.call("GET", f"/v1/{path}") for path in READS]
        manifest = fixture.Manifest(level=cluster.get("/v1/cluster")["level"], port=PORT, exchanges=exchanges,
                                    znodes=cluster.read_znodes())
        cluster.kill_all(signal.SIGKILL)
    if not set(cluster.directory.rglob("*.sst")) <= tables:
        raise Failed("a node has flushed its state, so the fixture could lack unapplied log entries; repeat the command")
    fixture.pack(release, cluster.directory, manifest)
