"""The operations that keep the primary."""

import re

from suites.standby.checker import Contents, require
from suites.standby.clients import DIRECTORIES, LEASES
from suites.standby.stores import DATA, Caucus, Store, eventually, prefix_range
from suites.standby.world import TRANSIENT, World

# A source that is itself a follower can be behind a cluster that still receives the primary's changes.
LAGGING = re.compile(f"{TRANSIENT.pattern}|revisions cannot decrease")


def attach(world: World, cluster: Caucus, source: Store) -> None:
    """Starts or resumes following. Only an outdated cluster may discard its data."""
    with world.clients.writing([world.primary]):
        world.command(cluster, *world.follow_arguments(source), *["--discard"] * (cluster.role == "outdated"),
                      transient=TRANSIENT if source is world.primary else LAGGING)
        cluster.role, cluster.source = "following", source
        if world.chance(world.fault_rate):
            world.disturb(cluster, source)
        cluster.await_phase("following")


def follow(world: World, cluster: Caucus) -> None:
    attach(world, cluster, world.primary)


def chain(world: World, cluster: Caucus) -> None:
    attach(world, cluster, world.random.choice(world.followers()))


def stop(world: World, cluster: Caucus) -> None:
    with world.clients.writing([world.primary, cluster]):
        world.command(cluster, "follow", "stop")
    cluster.role = "stopped"


def resume(world: World, cluster: Caucus) -> None:
    assert cluster.source
    attach(world, cluster, cluster.source)


def switch(world: World, cluster: Caucus) -> None:
    """Names the primary as the source without `--discard`. The cluster may refuse or stop, but must not differ."""
    is_accepted = not world.attempt(cluster, *world.follow_arguments(world.primary)).returncode
    world.outdate(cluster)
    if not is_accepted:
        return
    world.clients.write(world.primary)
    revision = world.ledger.highest

    def has_settled() -> bool:
        status = cluster.status()
        if status["phase"] == "following" and status["revision"] >= revision:
            cluster.role, cluster.source = "following", world.primary
            world.event("switch without a copy", cluster)
        return cluster.role == "following" or status["phase"] == "stopped"

    eventually(has_settled, "no-progress", f"{cluster} neither follows {world.primary} nor stops")


def detach(world: World, cluster: Caucus) -> None:
    detach_with(world, cluster, cluster.contents() if world.is_current(cluster) else {})


def detach_with(world: World, cluster: Caucus, copy: Contents) -> None:
    """A detached cluster leaves the lineage: it keeps its copy, and both it and the primary accept writes."""
    before = {other: other.status()["revision"] or 0 for other in world.clusters()}
    world.command(cluster, "follow", "detach", "--yes")
    eventually(cluster.probe, "no-progress", f"{cluster} accepts no writes after `follow detach`")
    world.disturb(cluster)
    require(copy.items() <= cluster.contents().items(), "lost-copy", f"`follow detach` has changed the keys of {cluster}")
    world.clients.end_leases(cluster)
    world.destroy(cluster)
    for other, revision in before.items():
        # The standbys of a detached cluster follow its skip of revisions, and leave the lineage with it.
        if other.role == "outdated" and (other.status()["revision"] or 0) > max(revision, world.primary.revision()):
            refusal = world.attempt(other, *world.follow_arguments(world.primary), "--discard")
            require(refusal.returncode, "wrong-state", f"{other} follows {world.primary}, whose revision is lower")
            world.destroy(other)


def outage(world: World, store: Store) -> None:
    with world.clients.writing([world.primary, *world.followers()]):
        world.disturb(store)


def lock(world: World, primary: Store) -> None:
    world.clients.lock(primary, world.random.choice(LEASES))


def change_accounts(world: World, primary: Store) -> None:
    """Returns before the followers have polled the change, so that a promotion can overtake it."""
    number, value = world.random.randrange(2), world.random.randrange(1, 100)
    user, role = f"user{number}", f"role{number}"
    if world.chance(0.3):
        primary.v3("auth/user/delete", "not found", name=user)
        primary.v3("auth/role/delete", "not found", role=role)
    else:
        primary.v3("auth/role/add", "already exists", name=role)
        primary.v3("auth/role/grant", name=role, perm={"permType": "READWRITE", **prefix_range(f"/tenant{value:02}/")})
        primary.v3("auth/user/add", "already exists", name=user, password=str(value))
        primary.v3("auth/user/grant", user=user, role=role)
    if primary.kind == "caucus":
        primary.call("PUT", f"/v1/quotas?prefix=/tenant{number}/", {"keys": value})
        primary.call("PUT", "/v1/holds", {"enabled": value % 2 == 0})


def rebalance(world: World, primary: Store) -> None:
    """Changes the layout. A move may still run during the next operation."""
    number = world.random.randrange(DIRECTORIES)
    place = primary.call("GET", f"/v1/ring?key={DATA}{number}/0")
    changes = {
        "vnode move": ("POST", "/v1/vnodes/move", {"vnodes": [place["vnode"]], "to": 3 - place["group"]}),
        "split": ("POST", "/v1/splits", {"action": "split", "prefix": f"{DATA}{number}/"}),
        "pin": ("POST", "/v1/splits", {"action": "pin", "prefix": f"{DATA}{number}/"}),
        "routing rule": ("PUT", f"/v1/routes?prefix=/routed{number}/", {"rule": "key"}),
    }
    with world.clients.writing([primary]):
        for name in world.random.sample(list(changes), 2):
            # A running change can exclude another one. A long run must reach each kind.
            response = primary.request(*changes[name])
            world.event(name if response else f"refused {name}", f"{changes[name]} {response}")


def compact(world: World, primary: Store) -> None:
    """Compacts changes that the followers lack. A follower of etcd must copy again by itself."""
    copies = {follower: follower.copies() for follower in world.direct_followers() if primary.kind == "etcd"}
    world.inject("partition", primary)
    for _ in range(3):
        world.clients.write(primary)
    primary.v3("kv/compaction", "compacted", revision=primary.revision())
    world.heal(primary)
    world.outdate_followers(primary)
    eventually(lambda: all(follower.copies() > before for follower, before in copies.items()), "no-progress",
               "a follower of the compacted etcd starts no new copy")
    for follower in copies:
        follower.role, follower.source = "following", primary
        world.event("automatic copy", follower)
