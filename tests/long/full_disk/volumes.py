"""Ext4 file systems on loop devices.

Invariant: no volume outlives the run, even after SIGKILL. Its mount exists only in the run's namespace, its loop device
detaches with the mount, and its image has no name.
"""

import errno
import os
import pathlib
import re
import subprocess
import sys
import tempfile

from lib.pyharness.system import Failed

# Set in the process that runs inside its own namespace.
INSIDE = "FULL_DISK_IN_NAMESPACE"
BLOCK_BYTES = 4096
NOBODY = 65534
# Ext4 keeps this much for itself, beside the reserved blocks.
KERNEL_RESERVE_BYTES = 4096 * BLOCK_BYTES


def enter_own_namespace() -> None:
    """Replaces this process with one in a private mount namespace, without the capability to use reserved blocks."""
    if os.geteuid():
        raise Failed("the run mounts loop devices, which requires root")
    if INSIDE not in os.environ:
        command = ["setpriv", "--bounding-set=-sys_resource", "--inh-caps=-sys_resource",
                   "unshare", "--mount", "--propagation=private", sys.executable, "-BP", *sys.argv]
        os.execvpe(command[0], command, os.environ | {INSIDE: "1"})


def call(*command: str | pathlib.Path) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")
    return done.stdout


class Volume:
    """A sparse image with a *ballast*: a file that is allocated and never written, and so takes no space on the host."""

    def __init__(self, path: pathlib.Path, size_gib: int, usable_bytes: int | None = None) -> None:
        """Reserved blocks, which belong to no file, take all space but `usable_bytes`."""
        self.path, self.ballast = path, path / "ballast"
        path.mkdir()
        with tempfile.NamedTemporaryFile(dir=path.parent, suffix=".img") as image:
            image.truncate(size_gib << 30)
            call("mkfs.ext4", "-q", "-b", str(BLOCK_BYTES), "-m", "0", "-N", "8192", "-J", "size=16", image.name)
            if usable_bytes is not None:
                (blocks,) = re.findall(r"^Free blocks: +(\d+)$", call("dumpe2fs", "-h", image.name), re.MULTILINE)
                # Unlike mkfs.ext4 and tune2fs, debugfs can reserve more than half of the blocks.
                reserved = int(blocks) - (usable_bytes + KERNEL_RESERVE_BYTES) // BLOCK_BYTES
                call("debugfs", "-w", "-R", f"set_super_value r_blocks_count {reserved}", image.name)
            call("mount", "-o", f"loop,discard,resuid={NOBODY},resgid={NOBODY}", image.name, path)
        self.ballast.touch()

    def free_bytes(self) -> int:
        usage = os.statvfs(self.path)
        return usage.f_bavail * usage.f_frsize

    def leave(self, free_bytes: int) -> None:
        """Grows the ballast until at most `free_bytes` are free."""
        if (excess := self.free_bytes() - free_bytes) <= 0:
            return
        with open(self.ballast, "r+b") as file:
            try:
                os.posix_fallocate(file.fileno(), self.ballast.stat().st_size, excess)
            except OSError as error:
                # The node has written meanwhile. Ext4 keeps the blocks that it has allocated.
                if error.errno != errno.ENOSPC:
                    raise

    def add(self, added_bytes: int) -> None:
        """Shrinks the ballast by this amount, or as far as it can."""
        if not self.ballast.stat().st_size:
            raise Failed(f"the status asks for space on {self.path.name}, where Caucus alone occupies all usable space")
        with open(self.ballast, "r+b") as file:
            file.truncate(max(0, self.ballast.stat().st_size - added_bytes))
            os.fsync(file.fileno())

    def close(self) -> None:
        call("umount", self.path)
