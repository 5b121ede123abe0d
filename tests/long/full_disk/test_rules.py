"""The seeds cover all cases, the ledger detects losses, and the advice parses into the right steps."""

import unittest

from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import Failed
from long.full_disk.advice import AddSpace, Delete, Problem, Rebuild, Run, Start, Step, space_before_start, steps
from long.full_disk.ledger import Ledger
from long.full_disk.plan import COMBINATIONS, ROOM_MIB_MIN, draw

FULL = "the disk of node 3 is full (12 MiB free): writes to groups 1, 2 fail"
SPACE = "free or add at least 90 MiB of disk space on node 3"
COMPACT = ("compact", "--keep", "0s")
REBUILD = "then run `caucus group rebuild 1 --node 3` and likewise for groups 2, 4, because replication to the node is paused"
REBUILDS = tuple(("group", "rebuild", group, "--node", "3") for group in "124")


class RulesTest(unittest.TestCase):
    def test_any_eight_consecutive_seeds_cover_all_combinations(self) -> None:
        for first in range(1, 30):
            plans = [draw(seed, ROOM_MIB_MIN) for seed in range(first, first + 8)]
            self.assertEqual({(plan.cause, len(plan.nodes)) for plan in plans}, set(COMBINATIONS))

    def test_only_acknowledged_and_unknown_versions_pass(self) -> None:
        ledger = Ledger(1)
        block = ledger.block("/a/", 2, 30)
        block.record(0, "applied")
        block.record(4, "unknown")
        block.record(8, "applied")
        block.record(12, "not_applied")
        for version in (4, 8):
            ledger.check(block, ledger.contents(block, version))
        torn = ledger.contents(block, 8) | {"/a/0": ledger.contents(block, 4)["/a/0"]}
        for found in (ledger.contents(block, 0), ledger.contents(block, 12), {}, torn):
            with self.assertRaises(Failed):
                ledger.check(block, found)
        block.record(None, "applied")
        ledger.check(block, {})
        with self.assertRaises(Failed):
            ledger.check(block, ledger.contents(block, 8))

    def test_the_first_remedy_of_an_advice_counts(self) -> None:
        cases: dict[str, Step] = {
            f"run `caucus compact --keep 0s`, which discards all history; if the problem remains, {SPACE}": Run(3, COMPACT),
            f"delete keys, at most 4 MiB at a time, and run `caucus compact --keep 0s` after each deletion; or {SPACE}":
                Delete(3, 4 * MEBIBYTE, COMPACT),
            f"run `caucus compact --keep 0s`, which discards all history, {REBUILD}; if the problem remains, {SPACE}":
                Rebuild(3, Run(3, COMPACT), 0, REBUILDS),
            f"delete 70 MiB of keys, at most 4 MiB at a time, and run `caucus compact --keep 0s` "
            f"after each deletion, {REBUILD}":
                Rebuild(3, Delete(3, 4 * MEBIBYTE, COMPACT), 70 * MEBIBYTE, REBUILDS),
            f"{SPACE}, because the node needs 60 MiB of snapshots to catch up": AddSpace(3, 90 * MEBIBYTE, is_only_remedy=True),
            f"remove other files from the disk: {SPACE}": AddSpace(3, 90 * MEBIBYTE),
            f"{SPACE}, because the node cannot apply a compaction now": AddSpace(3, 90 * MEBIBYTE, is_only_remedy=True),
        }
        for advice, step in cases.items():
            self.assertEqual(steps(Problem("disk_full", FULL, advice)), [step])
        with self.assertRaises(Failed):
            steps(Problem("disk_full", FULL, "check the disk"))

    def test_the_error_of_an_exited_node_names_its_space(self) -> None:
        error = "the node has failed and must be restarted: no space left for storage"
        advice = "the disk is full: free or add at least 228 MiB of disk space before the next start"
        self.assertEqual(space_before_start(f"{error}; {advice}"), 228 * MEBIBYTE)
        self.assertEqual(space_before_start(error), 0)

    def test_a_node_starts_only_on_advice(self) -> None:
        silent = Problem("node_silent", "node 3 has been silent for 5 s", f"{SPACE}; then start it, or check its log")
        self.assertEqual(steps(silent), [AddSpace(3, 90 * MEBIBYTE, is_only_remedy=True), Start(3)])
        self.assertEqual(steps(Problem("node_silent", "node 3 has not reported", "check again in a few seconds")), [])
