"""Planned and forced failovers."""

import json
import re
import subprocess
import time

from suites.standby.checker import Transaction, Violation, check_report, require, require_same
from suites.standby.clients import LEASES
from suites.standby.following import follow, stop
from suites.standby.stores import DATA, Caucus, Store, attempts, encode, eventually, prefix_range
from suites.standby.world import FAULTS, TRANSIENT, World

HELD_LEASE = 9
# A standby polls its source's settings and history floor every second.
POLL_S = 1.3
REBALANCING = re.compile("mov(e|ing)|rebalanc")


def request_promotion(world: World, cluster: Caucus, victims: list[Store], *options: str) -> None:
    """Promotes a cluster. The first attempt may meet a fault, and the operator repeats a justified abort."""
    before = cluster.phase()

    def disturb(command: subprocess.Popen[str]) -> None:
        while command.poll() is None and cluster.phase() == before:
            time.sleep(0.005)
        world.disturb(*victims)

    has_fault = world.chance(world.fault_rate)
    for _ in attempts():
        done = world.attempt(cluster, "follow", "promote", "--yes", *options, meanwhile=disturb if has_fault else None)
        if cluster.await_phase("primary", before) == "primary":
            return
        if not done.returncode or not (has_fault or TRANSIENT.search(done.stderr) or REBALANCING.search(done.stderr)):
            break
        world.event("aborted promotion", cluster)
        has_fault = False
        if "--force" not in options:
            world.clients.write(world.primary)
    raise Violation("unjustified-failure", f"{cluster} was not promoted: {done.stderr.strip()}")


def commit_if_unchanged(store: Store, key: str, revision: int) -> bool:
    """Completes an optimistic transaction that has read a key on the former primary."""
    compare = {"key": encode(key), "target": "MOD", "mod_revision": revision}
    return bool(store.v3("kv/txn", compare=[compare], success=[{"request_put": {"key": encode("/probe")}}]).get("succeeded"))


def promote(world: World, cluster: Caucus) -> None:
    old = world.primary
    accounts, is_held = old.accounts(), world.clients.lock(old, HELD_LEASE, 3600)
    key, revision = max(old.contents().items())
    # etcd counts the watches of other followers, and those of broken connections, as clients.
    options = ["--ignore-clients"] * (old.kind == "etcd")
    with world.clients.writing([old, cluster]):
        request_promotion(world, cluster, [old, cluster], *options)
    world.set_primary(cluster)
    require(not old.probe(), "two-primaries", f"{old} accepts writes after the planned promotion of {cluster}")
    if isinstance(old, Caucus):
        old.role, old.source = "following", cluster
        old.await_phase("following")
        layout = old.layout()
        eventually(lambda: cluster.layout() == layout, "changed-setting", f"{cluster} does not adopt the layout {layout}")
    else:
        world.event("migration")
        world.outdate(old)
    require_same(accounts, cluster.accounts(), "changed-setting", f"the accounts of {cluster}")
    require(commit_if_unchanged(cluster, key, revision), "lost-write", f"{key} has lost its revision {revision}")
    require(is_held(cluster), "lost-lock", f"the promotion of {cluster} has released a lock")
    world.clients.revoke(cluster, HELD_LEASE)


def give_up(world: World, cluster: Caucus) -> None:
    """Attempts a planned promotion without the source. No fence can exist, so the abort must not wait for that source."""
    world.inject(world.random.choice(("kill", "partition")), world.primary)
    done = world.attempt(cluster, "follow", "promote", "--yes", "--ignore-clients")
    require(done.returncode, "two-primaries", f"{cluster} was promoted without its source and without `--force`")
    stop(world, cluster)
    world.heal(world.primary)


def round_trip(world: World, cluster: Caucus) -> None:
    home = world.primary
    assert isinstance(home, Caucus)
    revisions = sorted(set(home.contents().values()))

    def read_history() -> dict[str, object]:
        pages = {revision: home.v3("kv/range", "compacted", revision=revision, count_only=True, **prefix_range(DATA))
                 for revision in revisions[::len(revisions) // 8 + 1]}
        return {f"the number of keys at revision {revision}": page.get("count") for revision, page in pages.items() if page}

    settings, history = home.settings(), read_history()
    promote(world, cluster)
    world.check()
    time.sleep(POLL_S)
    promote(world, home)
    require_same(settings, home.settings(), "changed-setting", f"{home} after a round trip")
    require_same(history, read_history(), "lost-history", f"{home} after a round trip")


def reuse_lease(world: World, cluster: Caucus) -> None:
    """Grants a lease ID again just after a follower has polled it, so that the follower has keys of an unknown grant."""
    lease, primary = world.random.choice(LEASES), world.primary
    world.clients.lock(primary, lease)
    eventually(lambda: cluster.request("GET", f"/v1/leases/{lease:x}") or lease not in primary.leases(), "endless-lease",
               f"lease {lease} neither reaches {cluster} nor ends")
    world.clients.lock(primary, lease)
    world.clients.write(primary)
    world.catch_up(cluster)
    world.event("reused lease ID", lease)


def force(world: World, cluster: Caucus) -> None:
    """Forces a failover while the primary is healthy, unreachable, frozen, down or permanently lost."""
    # A chained standby has no contact with the primary, so the operator must remove that primary.
    is_lost = world.chance(0.15) or cluster.source is not world.primary
    if world.chance(0.5) and world.is_current(cluster):
        reuse_lease(world, cluster)
    force_under(world, cluster, world.random.choice((*FAULTS, "partition", None)), is_lost)


def force_under(world: World, cluster: Caucus, fault: str | None, is_lost: bool) -> None:
    old, copied = world.primary, cluster.status()["revision"]
    with world.clients.writing([old]):
        time.sleep(0.02)
        if fault:
            world.inject(fault, old)
        request_promotion(world, cluster, [cluster], "--force")
        if is_lost:
            old.kill()
        else:
            world.heal(old)
    diverged_at = cluster.status()["diverged_at"]
    require(diverged_at >= copied, "lost-copy", f"{cluster} had revision {copied}, and has kept only {diverged_at}")
    if lost := world.ledger.fork(diverged_at):
        world.event("reported loss", f"of {len(lost)} transactions above {diverged_at}")
    world.outdate(old)
    world.set_primary(cluster)
    if is_lost:
        world.destroy(old)
        # The command fails if the attempts to reach the source have already ended.
        world.attempt(cluster, "follow", "stop")
    else:
        await_deposition(world, old, lost)


def await_deposition(world: World, old: Store, lost: list[Transaction]) -> None:
    eventually(lambda: old.phase() == "deposed" if isinstance(old, Caucus) else "corrupt cluster" in old.probe().text,
               "two-primaries", f"{world.primary} does not depose {old}")
    world.event(f"deposed {old.kind}", old)
    if isinstance(old, Caucus):
        changes = map(json.loads, world.command(old, "follow", "lost-writes").splitlines())
        reported = {change["key"]: change["revision"] for change in changes if "key" in change}
        check_report(lost, reported, world.primary.contents())
        refusal = world.attempt(old, *world.follow_arguments(world.primary))
        require(refusal.returncode or not lost, "lost-copy", f"{old} discards its lost writes without `--discard`")


def contest(world: World, rival: Caucus) -> None:
    """A forced promotion reaches the primary only after a failover to the third cluster and back. The last forced one wins."""
    home = world.primary
    assert isinstance(home, Caucus)
    [third] = [cluster for cluster in world.direct_followers() if cluster is not rival]
    world.inject("partition", home)
    request_promotion(world, rival, [rival], "--force")
    diverged_at = rival.status()["diverged_at"]
    world.inject("kill", rival)
    world.outdate(rival)
    world.heal(home)
    world.check()
    if world.chance(0.5):
        force_under(world, third, None, is_lost=False)
        fail_back(world, home)
        world.heal(rival)
        await_deposition(world, rival, [])
    else:
        round_trip(world, third)
        world.heal(rival)
        world.outdate(home)
        world.set_primary(rival)
        await_deposition(world, home, world.ledger.fork(diverged_at))


def reclaim(world: World, cluster: Caucus) -> None:
    """Forces a failover, and then forces the deposed primary."""
    home = world.primary
    assert isinstance(home, Caucus)
    force_under(world, cluster, None, is_lost=False)
    world.check()
    kept = home.contents()
    request_promotion(world, home, [home], "--force")
    world.outdate(cluster)
    world.set_primary(home)
    await_deposition(world, cluster, [])
    world.ledger.restore(kept)


def fail_back(world: World, cluster: Caucus) -> None:
    follow(world, cluster)
    world.check()
    promote(world, cluster)
