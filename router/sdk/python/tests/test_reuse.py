"""Lock objects that a program enters repeatedly."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import caucus
from caucus import AsyncClient, Client
from cluster import TIMEOUT, Cluster


@pytest.mark.parametrize("options", [{}, {"kind": "read"}, {"kind": "write"}, {"kind": "semaphore", "permits": 2}])
def test_each_block_acquires_the_lock(client: Client, options: dict[str, Any]) -> None:
    lock = client.lock("reused", **options)
    tokens = {lock.token}
    for _ in range(3):
        with lock as held:
            assert lock.is_held and not lock.wait_lost(0) and lock.lease.id == held.lease.id
            assert client.transact([lock.fence]).succeeded
            tokens.add(lock.token)
        assert not lock.is_held and not list(client.items("/@lock/reused/"))
    assert len(tokens) == 3


def test_a_block_campaigns_again_after_a_resignation(client: Client) -> None:
    leadership = client.campaign("reused", "a")
    leadership.close()
    with leadership:
        leadership.proclaim("b")
        assert client.leader("reused") == caucus.Leader(leadership.key, leadership.token, "b")
    assert client.leader("reused") is None


def test_no_block_starts_without_the_lock(client: Client) -> None:
    lock = client.lock("unheld", ttl=10, wait=0)
    client.delete(lock.key)
    assert lock.wait_lost(TIMEOUT)
    with pytest.raises(caucus.LostError), lock:
        pytest.fail("the lock is lost")
    with lock:
        with pytest.raises(caucus.NotAcquiredError), lock:
            pytest.fail("the lock is not reentrant")
        assert lock.is_held


def test_each_thread_releases_its_own_permit(client: Client) -> None:
    semaphore, step = client.lock("threads", kind="semaphore", permits=2), threading.Barrier(2, timeout=TIMEOUT)

    def outlast() -> bool:
        with semaphore:
            step.wait()
            step.wait()
            return client.transact([semaphore.fence]).succeeded

    with ThreadPoolExecutor() as pool:
        with semaphore:
            other = pool.submit(outlast)
            step.wait()
        step.wait()
        assert other.result()
        # A framework can enter and leave a block in different threads.
        pool.submit(semaphore.__enter__).result()
        semaphore.__exit__(None, None, None)
    assert not list(client.items("/@lock/threads/"))


@pytest.mark.parametrize("is_awaited", [False, True])
def test_each_task_releases_its_own_permit(node: Cluster, is_awaited: bool) -> None:
    async def main() -> None:
        async with AsyncClient(node.endpoints, timeout=TIMEOUT) as client, asyncio.timeout(TIMEOUT):
            opening, step = client.lock("tasks", kind="semaphore", permits=2), asyncio.Barrier(2)
            semaphore = await opening if is_awaited else opening

            async def outlast() -> bool:
                async with semaphore as permit:
                    await step.wait()
                    await step.wait()
                    return (await client.transact([permit.fence])).succeeded

            async with semaphore:
                other = asyncio.create_task(outlast())
                await step.wait()
            await step.wait()
            assert await other
            assert not [record async for record in client.items("/@lock/tasks/")]

    asyncio.run(main())
