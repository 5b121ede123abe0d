"""CPU quotas, which turn each server process into a slow machine of its own."""

import contextlib
import os
import pathlib
from collections.abc import Iterator, Sequence
from typing import Self

from lib.pyharness.system import Failed

SHARE = 0.1
PERIOD_US = 10_000
MOUNT = pathlib.Path("/sys/fs/cgroup")


class Quotas:
    """One cgroup per process. The processes must have exited at the end of the block."""

    def __init__(self) -> None:
        self.is_v1 = (MOUNT / "cpu/cpu.cfs_quota_us").exists()
        self.parent = (MOUNT / "cpu" if self.is_v1 else MOUNT) / f"caucus-scale-{os.getpid()}"
        self.groups: dict[int, pathlib.Path] = {}

    def __enter__(self) -> Self:
        try:
            self.parent.mkdir()
            if not self.is_v1:
                (self.parent / "cgroup.subtree_control").write_text("+cpu")
        except OSError as error:
            self.__exit__()
            raise Failed(f"CPU quotas require root and the cgroup controller `cpu`: {error}; "
                         "run `scale` with `--methods cpu`, or `overload` without the part goodput") from error
        return self

    def __exit__(self, *_: object) -> None:
        for group in (*self.groups.values(), self.parent):
            with contextlib.suppress(OSError):
                group.rmdir()

    def set(self, pid: int, quota_us: int | None) -> None:
        if pid not in self.groups:
            self.groups[pid] = self.parent / str(pid)
            self.groups[pid].mkdir()
            (self.groups[pid] / "cgroup.procs").write_text(str(pid))
        files = ({"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota_us or -1} if self.is_v1
                 else {"cpu.max": f"{quota_us or 'max'} {PERIOD_US}"})
        for name, value in files.items():
            (self.groups[pid] / name).write_text(str(value))

    @contextlib.contextmanager
    def limiting(self, pids: Sequence[int]) -> Iterator[None]:
        try:
            for pid in pids:
                self.set(pid, int(SHARE * PERIOD_US))
            yield
        finally:
            for pid in self.groups.keys() & set(pids):
                self.set(pid, None)
