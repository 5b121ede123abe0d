"""Each rule of the checker accepts a correct history and rejects an incorrect one."""

import unittest

from suites.standby.checker import Ledger, Violation, check_report, require_same

FIRST = {"a": 5, "b": 5}


class CheckerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.ledger = Ledger()
        self.ledger.acknowledge(self.ledger.begin("a", "b"), 5)

    def rejects(self, contents: dict[str, int], message: str) -> None:
        self.assertRaisesRegex(Violation, message, self.ledger.check, contents)

    def test_an_acknowledged_transaction_keeps_its_keys_and_revision(self) -> None:
        self.ledger.check(FIRST)
        self.rejects({}, "lost-write")
        self.rejects({"a": 5}, "not atomic")
        self.rejects({"a": 6, "b": 6}, "6, not 5")

    def test_an_open_transaction_is_atomic_and_durable_once_read(self) -> None:
        self.ledger.begin("c", "d")
        self.ledger.check(FIRST)
        self.rejects(FIRST | {"c": 6}, "not atomic")
        self.ledger.check(FIRST | {"c": 6, "d": 6})
        self.rejects(FIRST, "lost-write")

    def test_only_concurrent_revisions_may_arrive_out_of_order(self) -> None:
        first, second, third = map(self.ledger.begin, "cde")
        self.ledger.acknowledge(first, 9)
        self.ledger.acknowledge(second, 7)
        self.assertRaisesRegex(Violation, "twice", self.ledger.acknowledge, third, 7)
        self.assertRaisesRegex(Violation, "8 follows 9", self.ledger.acknowledge, self.ledger.begin("f"), 8)

    def test_a_fork_loses_exactly_the_later_transactions(self) -> None:
        self.ledger.acknowledge(later := self.ledger.begin("c"), 6)
        self.assertEqual(self.ledger.fork(5), [later])
        self.ledger.check(FIRST)
        self.rejects({}, "lost-write")
        self.rejects(FIRST | {"c": 6}, "discarded history")

    def test_lost_numbers_may_repeat_only_after_a_rewind(self) -> None:
        self.ledger.fork(1)
        self.ledger.restore({})
        self.assertRaisesRegex(Violation, "repeated-number", self.ledger.issue, 5, 0)
        self.ledger.rewind()
        self.ledger.acknowledge(self.ledger.begin("c"), 5)

    def test_a_restore_replaces_the_expected_state(self) -> None:
        self.ledger.restore({"c": 2})
        self.ledger.check({"c": 2})
        self.rejects(FIRST, "lost-write")

    def test_the_report_lists_all_lost_keys_and_no_kept_key(self) -> None:
        lost = self.ledger.fork(4)
        check_report(lost, FIRST, {"c": 2})
        self.assertRaisesRegex(Violation, "omits b", check_report, lost, {"a": 5}, {})
        self.assertRaisesRegex(Violation, "kept keys", check_report, lost, FIRST | {"c": 2}, {"c": 2})

    def test_added_removed_and_changed_settings_differ(self) -> None:
        require_same(FIRST, dict(FIRST), "changed-setting", "")
        for after in ({"a": 5}, FIRST | {"c": 1}, FIRST | {"b": 1}):
            self.assertRaises(Violation, require_same, FIRST, after, "changed-setting", "")
