"""Leases, locks and elections."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import caucus
from caucus import Client, txn
from cluster import TIMEOUT, Cluster, eventually


def queue_length(client: Client, name: str) -> int:
    return len(list(client.items(f"/@lock/{name}/")))


def test_closing_a_lease_deletes_its_keys(client: Client) -> None:
    lost = threading.Event()
    with client.lease(60) as lease:
        lease.on_lost(lost.set)
        client.put("/leased", 1, lease=lease.id)
        assert lease.is_alive and not lease.wait_lost(0)
    assert client.get("/leased") is None
    assert lease.wait_lost(TIMEOUT) and not lost.is_set()
    with pytest.raises(caucus.NotFoundError):
        client.put("/leased", 1, lease=lease.id)


def test_a_lock_excludes_others_and_fences_its_former_holder(client: Client) -> None:
    with ThreadPoolExecutor() as pool:
        with client.lock("mutex", owner="first") as first:
            for wait in (-1, 0, 0.1):
                with pytest.raises(caucus.NotAcquiredError):
                    client.lock("mutex", wait=wait)
            waiter = pool.submit(client.lock, "mutex", wait=TIMEOUT)
            eventually(lambda: queue_length(client, "mutex") == 2)
            assert client.transact([first.fence], [txn.put("/fenced", 1)]).succeeded
        with waiter.result() as second:
            assert second.token > first.token and not first.is_held
            assert not client.transact([first.fence], [txn.put("/fenced", 2)]).succeeded
    assert queue_length(client, "mutex") == 0


@pytest.mark.parametrize("name", ["..", "a/acquire", "% ?#é"])
def test_readers_share_a_lock_with_any_name(client: Client, name: str) -> None:
    with client.lock(name, kind="read"), client.lock(name, kind="read", wait=0), pytest.raises(caucus.NotAcquiredError):
        client.lock(name, kind="write", wait=0)


def test_a_semaphore_has_its_permits(client: Client) -> None:
    def acquire() -> caucus.Lock:
        return client.lock("semaphore", kind="semaphore", permits=2, wait=0, delay=5)

    with acquire(), acquire(), pytest.raises(caucus.NotAcquiredError):
        acquire()


def test_a_revocation_and_a_deleted_key_notify_the_holder(client: Client, node: Cluster) -> None:
    revoked, deleted, lost = client.lock("revoked", ttl=4), client.lock("deleted", ttl=4), threading.Semaphore(0)
    for lock in (revoked, deleted):
        lock.on_lost(lost.release)
    node.command("lease", "revoke", revoked.lease.id)
    client.delete(deleted.key)
    for lock, reason in ((revoked, r"lease_not_found|deleted"), (deleted, "its key was deleted")):
        assert lock.wait_lost(TIMEOUT) and not lock.is_held and lost.acquire(timeout=TIMEOUT)
        with pytest.raises(caucus.LostError, match=reason):
            lock.close()


def test_leaving_a_block_reports_a_loss_unless_the_block_failed(client: Client) -> None:
    with pytest.raises(caucus.LostError), client.lock("unnoticed") as lock:
        client.delete(lock.key)
    with pytest.raises(KeyError), client.lock("unnoticed") as lock:
        client.delete(lock.key)
        raise KeyError


def test_elections(client: Client) -> None:
    with client.observe("election") as leaders:
        assert leaders.next(TIMEOUT) is None
        with client.campaign("election", "a") as leadership:
            assert leaders.next(TIMEOUT) == caucus.Leader(leadership.key, leadership.token, "a")
            with pytest.raises(caucus.NotAcquiredError):
                client.campaign("election", "b", wait=0)
            leadership.proclaim({"port": 1})
            expected = caucus.Leader(leadership.key, leadership.token, {"port": 1})
            assert leaders.next(TIMEOUT) == client.leader("election") == expected
        assert leaders.next(TIMEOUT) is None
    assert client.leader("election") is None
    with pytest.raises(caucus.LostError):
        leadership.proclaim("late")
