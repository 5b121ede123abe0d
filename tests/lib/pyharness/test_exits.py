"""Tests of the exit check, with `sleep` in place of a node. `tests/tools/lint` runs them."""

import pathlib
import signal
import tempfile
import unittest
from unittest import mock

from lib.pyharness.exits import UnexpectedExit
from lib.pyharness.system import System


class Sleepers(System):
    CHECKS_EXITS = True

    def start(self) -> None:
        for node in ("n1", "n2"):
            self.spawn(node, ["sleep", "600"])


class ExitTests(unittest.TestCase):
    def setUp(self) -> None:
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.kept = self.enterContext(mock.patch("lib.pyharness.exits.KEPT_LOGS", directory / "kept"))
        self.system = Sleepers("nodes", directory)

    def test_requested_exits_pass(self) -> None:
        with self.system as system:
            system.end(system.processes[0])
        self.assertFalse(self.kept.exists())

    def test_other_exits_fail_even_after_a_later_kill(self) -> None:
        with self.assertRaises(UnexpectedExit), self.system as system:
            for process in system.processes:
                process.send_signal(signal.SIGKILL)
                process.wait()
            system.end(system.processes[0])
        self.assertEqual(len(list(self.kept.iterdir())), 2)
