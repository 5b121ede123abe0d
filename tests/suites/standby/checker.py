"""The rules about writes, revisions and settings. The module performs no I/O."""

import dataclasses
import threading
from collections.abc import Collection, Mapping
from typing import Literal

Rule = Literal["two-primaries", "lost-write", "wrong-state", "lost-copy", "repeated-number", "endless-lease", "lost-lock",
               "changed-setting", "lost-history", "no-progress", "unjustified-failure"]
# The modification revision of each key.
Contents = Mapping[str, int]


class Violation(Exception):
    def __init__(self, rule: Rule, message: str) -> None:
        super().__init__(f"{rule}: {message}")


def require(condition: object, rule: Rule, otherwise: str) -> None:
    if not condition:
        raise Violation(rule, otherwise)


def require_same(before: Mapping[str, object], after: Mapping[str, object], rule: Rule, subject: str) -> None:
    for name in sorted({*before, *after}):
        require(before.get(name) == after.get(name), rule, f"{subject}: {name} is {after.get(name)}, not {before.get(name)}")


@dataclasses.dataclass
class Transaction:
    """A write of keys that no other transaction writes."""

    keys: tuple[str, ...]
    # The highest revision that any client had received when the transaction began.
    floor: int
    # None while the outcome is unknown.
    revision: int | None = None


class Ledger:
    """The transactions that the primary may contain. Only `begin`, `acknowledge` and `issue` may run concurrently."""

    def __init__(self) -> None:
        self.transactions: list[Transaction] = []
        self.issued: set[int] = set()
        self.highest = 0
        self.lock = threading.Lock()

    def begin(self, *keys: str) -> Transaction:
        self.transactions.append(transaction := Transaction(keys, self.highest))
        return transaction

    def acknowledge(self, transaction: Transaction, revision: int) -> None:
        transaction.revision = revision
        self.issue(revision, transaction.floor)

    def issue(self, number: int, floor: int) -> None:
        """Records a revision or a fencing token. `floor` was the highest one when its request began."""
        with self.lock:
            require(number not in self.issued, "repeated-number", f"the revision or token {number} was issued twice")
            require(number > floor, "repeated-number", f"the revision or token {number} follows {floor}")
            self.issued.add(number)
            self.highest = max(self.highest, number)

    def check(self, contents: Contents) -> None:
        """Checks a snapshot of the primary. A transaction that has been read counts as acknowledged."""
        for transaction in self.transactions:
            keys, expected = transaction.keys, transaction.revision
            found, *others = {contents.get(key) for key in keys}
            require(not others, "wrong-state", f"the transaction {keys} is not atomic")
            if expected:
                require(found, "lost-write", f"the transaction {keys} of revision {expected} is missing")
                require(found == expected, "wrong-state", f"the transaction {keys} has the revision {found}, not {expected}")
            transaction.revision = found
        unexpected = set(contents).difference(*(transaction.keys for transaction in self.transactions))
        require(not unexpected, "wrong-state", f"keys of a discarded history exist: {sorted(unexpected)[:4]}")

    def fork(self, diverged_at: int) -> list[Transaction]:
        """Removes and returns the acknowledged transactions that a forced promotion has reported as lost."""
        lost = [it for it in self.transactions if (it.revision or 0) > diverged_at]
        self.transactions = [it for it in self.transactions if (it.revision or 0) <= diverged_at]
        return lost

    def restore(self, contents: Contents) -> None:
        """Continues from a state that the operator has chosen."""
        self.transactions = [Transaction((key,), 0, revision) for key, revision in contents.items()]

    def rewind(self) -> None:
        """Forgets the issued numbers, which a restored etcd repeats."""
        self.issued, self.highest = set(), 0


def check_report(lost: Collection[Transaction], reported: Contents, kept: Contents) -> None:
    """Checks the output of `follow lost-writes` against the lost transactions and the new primary."""
    for transaction in lost:
        for key in transaction.keys:
            require(reported.get(key) == transaction.revision, "lost-write", f"`lost-writes` omits {key}")
    require(not (both := reported.keys() & kept.keys()), "wrong-state", f"`lost-writes` lists the kept keys {sorted(both)[:4]}")
