"""The clients: concurrent transactions, and locks whose leases reuse a few IDs."""

import contextlib
import itertools
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from suites.standby.checker import Ledger
from suites.standby.stores import DATA, Store, encode, eventually

WRITERS = 2
DIRECTORIES = 8
LOCKS = "/@lock/"
LEASES = (7, 8)
TTL_S = 3


class Clients:
    def __init__(self, ledger: Ledger, event: Callable[[str, object], None]) -> None:
        self.ledger = ledger
        self.event = event
        self.numbers = itertools.count()

    def transact(self, store: Store) -> bool:
        """Writes new keys in two directories, and overwrites a third key. The keys usually span both groups."""
        number = next(self.numbers)
        transaction = self.ledger.begin(*(f"{DATA}{(number + offset) % DIRECTORIES}/{number}" for offset in (0, 3)))
        puts = [{"request_put": {"key": encode(key), "value": encode(key)}} for key in (*transaction.keys, "/latest")]
        response = store.request("POST", "/v3/kv/txn", {"success": puts})
        if response:
            revision = int(response.json()["header"]["revision"])
            is_forwarded = store.source and store.source.kind == "etcd"
            self.event("forwarded write" if is_forwarded else "write", f"{number} on {store} at {revision}")
            self.ledger.acknowledge(transaction, revision)
        else:
            is_open = not response.status and "ConnectionRefused" not in response.text
            self.event("interrupted transaction" if is_open else "failed write", f"{number} on {store}: {response}")
        return bool(response)

    def write(self, store: Store) -> None:
        eventually(lambda: self.transact(store), "no-progress", f"{store} accepts no writes")

    @contextlib.contextmanager
    def writing(self, stores: Sequence[Store]) -> Iterator[None]:
        """Sends transactions to random stores during a block. The rate starts high, when the faults begin, and falls."""
        done = threading.Event()

        def run() -> None:
            for count in itertools.count():
                self.transact(random.choice(stores))
                if done.wait(min(0.3, (count / 50) ** 2)):
                    return

        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(run) for _ in range(WRITERS)]
            try:
                yield
            finally:
                done.set()
            for writer in writers:
                writer.result()

    def revoke(self, store: Store, lease: int) -> None:
        store.call("POST", "/v3/lease/revoke", {"ID": lease}, "lease not found", "endless-lease")

    def lock(self, store: Store, lease: int, ttl_s: int = TTL_S) -> Callable[[Store], bool]:
        """Grants a lease ID again, and acquires a lock with it. Returns a test of whether a store has that lock."""
        self.revoke(store, lease)
        store.v3("lease/grant", "already exists", ID=lease, TTL=ttl_s)
        floor, name = self.ledger.highest, f"job{next(self.numbers)}"
        # A short lease can expire at any point on a busy machine.
        if store.kind == "etcd":
            store.v3("kv/put", "lease not found", key=encode(f"{LOCKS}{name}/{lease}"), lease=lease)
        else:
            store.call("POST", f"/v1/locks/{name}/acquire", {"lease": f"{lease:x}"}, "lease_")
        held = store.contents(f"{LOCKS}{name}/")
        for token in held.values():
            self.event("lock", f"{name} on {store} with lease {lease} and token {token}")
            self.ledger.issue(token, floor)
        return lambda other: other.contents(f"{LOCKS}{name}/") == held

    def end_leases(self, store: Store) -> None:
        """Waits for the short leases, and revokes those that a forced promotion has extended to a minute."""
        for lease in store.leases():
            if int(store.v3("lease/timetolive", ID=lease).get("TTL", 0)) > 2 * TTL_S:
                self.revoke(store, lease)
        eventually(lambda: not store.leases() and not store.contents(LOCKS), "endless-lease",
                   f"a lease or its lock outlives its TTL on {store}")
