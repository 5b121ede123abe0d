"""The checker accepts a valid history, and rejects its corruptions and leaks."""

import unittest

from long.endurance.checker import JOURNAL, Event, Message, Read, Record, Write, check, grows
from long.endurance.corruptions import NAMES, undetected
from suites.standby.checker import Violation

EVENTS: list[Event] = [(2, "/a", "1"), (2, "/b", "2"), (4, "/a", "3"), (5, "/c", "4"), (7, "/c", None), (8, "/b", None)]
HISTORY: list[Record] = [
    Write({"/a": "1", "/b": "2"}, {"/a": 0}, 0, "applied", 2),
    Write({"/a": "3"}, {}, 2),
    Write({"/a": "never applied"}, {}, 2),
    Write({"/a": "conflict"}, {"/a": 2}, 2, "rejected", 4),
    Write({"/c": "4"}, {}, 4, "applied", 5, expiry=10),
    Write({"/b": None}, {"/b": 2}, 5),
    Read("/", {"/a": ("3", 4), "/b": ("2", 2)}, 7, 5),
    Message("informer", "/a", 2, 8, [EVENTS[2]], 11),
    Message(JOURNAL, "/", 0, 8, EVENTS, 11),
]


class CheckerTest(unittest.TestCase):
    def test_only_the_valid_history_passes(self) -> None:
        check(HISTORY)
        self.assertEqual(undetected(HISTORY), [])

    def test_an_empty_history_proves_nothing(self) -> None:
        self.assertEqual(undetected([]), list(NAMES))

    def test_unexplained_records_are_rejected(self) -> None:
        cases: dict[str, Record] = {
            "a write applied twice": Message(JOURNAL, "/", 8, 9, [(9, "/a", "3")], 12),
            "a vanished key": Message(JOURNAL, "/", 8, 9, [(9, "/a", None)], 12),
            "a repeated message": HISTORY[-1],
            "a shared revision": HISTORY[0],
            "a false conflict": Write({"/a": "5"}, {"/a": 4}, 4, "rejected", 8),
        }
        for name, record in cases.items():
            with self.subTest(name), self.assertRaises(Violation):
                check([*HISTORY, record])

    def test_only_lasting_growth_is_a_leak(self) -> None:
        self.assertTrue(grows([100 + it for it in range(120)], 10))
        self.assertFalse(grows([min(30, it) for it in range(120)], 0))
        self.assertFalse(grows([it % 25 for it in range(120)], 0))
