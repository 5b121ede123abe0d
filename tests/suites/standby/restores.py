"""Backups and restores of the primary. After a restore, its followers hold the only copy of the later writes."""

import pathlib
import subprocess

from suites.standby.checker import Violation, require, require_same
from suites.standby.following import detach_with, follow
from suites.standby.promotions import await_deposition, request_promotion
from suites.standby.stores import Caucus, Store, encode
from suites.standby.world import Backup, World


def copy_directory(source: pathlib.Path, target: pathlib.Path) -> None:
    """etcd preallocates its log, so the copy is sparse."""
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def back_up(world: World, primary: Store) -> None:
    world.backup = Backup(primary.kind, world.directory / f"backup{len(world.history)}", primary.contents())
    if isinstance(primary, Caucus):
        world.command(primary, "backup", "create", world.backup.path)
    else:
        primary.kill()
        copy_directory(primary.data, world.backup.path)
        primary.start()


def pass_revision(world: World, revision: int) -> None:
    """Creates and deletes a key until the restored etcd has passed a revision, whose change is usually a deletion."""
    etcd, key = world.primary, encode("/temporary")
    if (revision - etcd.revision()) % 2 == world.chance(0.8):
        etcd.v3("kv/put", key=key)
    while etcd.revision() <= revision + 2:
        etcd.v3("kv/put", key=key)
        etcd.v3("kv/deleterange", key=key)


def add_roles(world: World, *names: str) -> None:
    for name in names:
        world.primary.v3("auth/role/add", "already exists", name=name)


def replace_primary(world: World, backup: Backup) -> None:
    primary, revision = world.primary, world.primary.revision()
    world.inject("partition", primary)
    primary.erase()
    if isinstance(primary, Caucus):
        primary.start()
        world.command(primary, "restore", backup.path)
        world.event("restored caucus")
    else:
        copy_directory(backup.path, primary.data)
        primary.start()
        world.ledger.rewind()
        if (choice := world.random.random()) < 0.35:
            # The effect of `etcdutl snapshot restore --bump-revision --mark-compacted`, which etcd 3.4 lacks.
            pass_revision(world, revision + 10)
            primary.v3("kv/compaction", "compacted", revision=primary.revision())
            world.event("restored etcd with a bump")
        elif choice < 0.7:
            # Only the comparison of the histories reveals this restore.
            pass_revision(world, revision + 10)
            world.event("restored etcd beyond its followers")
        else:
            world.event("restored etcd")
    contents = primary.contents()
    require(backup.contents.keys() <= contents.keys(), "lost-write", f"the restored {primary} lacks keys of its backup")
    world.ledger.restore(contents)
    world.heal(primary)


def resume_carelessly(world: World, cluster: Caucus) -> None:
    """Repeats the command that started a diverged follower, and attempts a planned promotion."""
    world.attempt(cluster, *world.follow_arguments(world.primary))
    if not world.attempt(cluster, "follow", "promote", "--yes", "--ignore-clients").returncode:
        world.ledger.check(cluster.contents())
        raise Violation("wrong-state", f"the diverged {cluster} was promoted without `--force`")
    cluster.await_phase("stopped", rule="wrong-state")


def restore(world: World, cluster: Caucus) -> None:
    """Restores the source of a cluster, and then continues with either the restored state or the cluster's copy."""
    primary = world.primary
    if not world.backup or world.backup.kind != primary.kind:
        back_up(world, primary)
    assert world.backup
    # Authentication works without a stored root role, but prevents a follower from deleting one.
    add_roles(world, "root", f"lost{len(world.history)}")
    # The restored etcd must stay behind its followers, even after its leases have expired again.
    for _ in range(8):
        world.clients.write(primary)
    world.check()
    world.await_accounts()
    copy, accounts, followers = cluster.contents(), cluster.accounts(), world.direct_followers()
    replace_primary(world, world.backup)
    for follower in followers:
        follower.await_phase("stopped", rule="lost-copy")
    world.outdate_followers(primary)
    # As many changes as were lost give etcd's accounts the revision that the followers know.
    add_roles(world, *(f"{name}{len(world.history)}" for name in ("new", "newer")))
    world.clients.write(primary)
    if primary.kind == "etcd":
        pass_revision(world, cluster.status()["revision"])
        # Revisions cannot decrease, so even a new copy requires a source beyond the follower's revision.
        pass_revision(world, max(other.status()["revision"] for other in world.clusters()))
    if world.chance(world.fault_rate):
        world.disturb(cluster)
    if world.chance(0.3):
        world.attempt(cluster, "follow", "stop")
    resume_carelessly(world, cluster)
    require_same(accounts, cluster.accounts(), "lost-copy", f"the accounts of the diverged {cluster}")
    if (choice := world.random.random()) < 0.3:
        world.event("detached copy", cluster)
        detach_with(world, cluster, copy)
        return
    if choice < 0.6:
        world.event("discarded copy", cluster)
        follow(world, cluster)
        world.await_accounts()
        return
    world.event("kept copy", cluster)
    request_promotion(world, cluster, [cluster], "--force")
    world.set_primary(cluster)
    world.outdate(primary)
    if isinstance(primary, Caucus):
        # The restore has replaced all revisions, so `lost-writes` has no history to list.
        primary.await_phase("deposed", rule="two-primaries")
    else:
        await_deposition(world, primary, [])
    require(copy.items() <= (kept := cluster.contents()).items(), "lost-copy", f"{cluster} has lost keys of the newer copy")
    world.ledger.restore(kept)
