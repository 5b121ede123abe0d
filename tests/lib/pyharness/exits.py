"""Unexpected exits of nodes, which fail a run. Their logs are kept in `target/node-logs`."""

import os
import pathlib
import shutil
import subprocess

KEPT_LOGS = pathlib.Path(__file__).resolve().parents[3] / os.environ.get("CARGO_TARGET_DIR", "target") / "node-logs"


class UnexpectedExit(Exception):
    """A node has exited on its own. The class is separate from `Failed`, which some runs tolerate or retry."""


def keep_log(process: subprocess.Popen[bytes], log: pathlib.Path) -> str:
    """Copies the log of a node that has exited, and returns the error message."""
    KEPT_LOGS.mkdir(parents=True, exist_ok=True)
    kept = shutil.copy(log, KEPT_LOGS / f"{log.parent.name}-{log.stem}-{process.pid}.log")
    last = "\n".join(log.read_text("utf-8", "replace").splitlines()[-5:])
    return f"a node exited unexpectedly with status {process.returncode}; log: {kept}\n{last}"
