"""The model of a destination. The S3 server stores objects as files, so the model reads both kinds in the same way."""

import dataclasses
import hashlib
import json
import pathlib
from collections.abc import Callable

from suites.backups.verdict import Verdict

MANIFEST = "manifest.json"


@dataclasses.dataclass(eq=False)
class Backup:
    name: str
    cluster: str
    revision: int
    # The revision of the base; `None` for a full backup.
    after: int | None
    second: int
    files: dict[pathlib.Path, bytes | None]
    is_reported: bool = False
    is_deleted: bool = False
    # Whether a deletion was entitled to break its chain.
    is_released: bool = False

    @property
    def order(self) -> tuple[int, bool, int]:
        return self.revision, self.after is None, int([*self.name.split("-"), "1"][3])

    def replace(self, path: pathlib.Path, data: bytes | None) -> None:
        """Overwrites or deletes a part, in the destination and in the model."""
        self.files[path] = data
        if data is None:
            path.unlink()
        else:
            path.write_bytes(data)


@dataclasses.dataclass
class Deletion:
    """The permissions of a running `backup delete`."""

    may_delete: Callable[[Backup], bool]
    may_orphan: Callable[[Backup], bool]


def content(path: pathlib.Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


class Destination:
    def __init__(self, address: str, directory: pathlib.Path, verdict: Verdict) -> None:
        self.address, self.directory, self.verdict = address, directory, verdict
        # All backups that ever had a manifest, in the order of their appearance.
        self.all: list[Backup] = []
        self.deletions: list[Deletion] = []
        # The seconds in which an interrupted run may have renewed its claim.
        self.claims: list[int] = []

    def existing(self, cluster: str = "") -> list[Backup]:
        backups = [backup for backup in self.all if not backup.is_deleted and backup.cluster.startswith(cluster)]
        return sorted(backups, key=lambda backup: backup.order)

    def has_chain(self, backup: Backup) -> bool:
        if backup.is_deleted or backup.after is None:
            return not backup.is_deleted
        reached = -1
        for link in self.existing(backup.cluster):
            if link.order <= backup.order and (link.after is None or link.after <= reached):
                reached = link.revision
        return reached == backup.revision

    def promised(self) -> list[Backup]:
        """The backups that must restore."""
        return [backup for backup in self.all if backup.is_reported and not (backup.is_deleted or backup.is_released)]

    def observe(self) -> None:
        intact = [backup for backup in self.existing() if self.has_chain(backup)]
        for backup in self.existing():
            files = {path: content(path) for path in backup.files}
            if files[self.directory / backup.name / MANIFEST] is None:
                backup.is_deleted = True
                self.verdict.event("deleted backup", backup.name)
                self.verdict.require(any(deletion.may_delete(backup) for deletion in self.deletions), "backup-lost",
                                     f"{backup.name} was deleted, although no command selected it")
                continue
            changed = [path.name for path in files if files[path] != backup.files[path]]
            self.verdict.require(not changed, "backup-modified", f"{changed} of the complete backup {backup.name} changed")
            backup.files = files
        for backup in intact:
            if not backup.is_deleted and not self.has_chain(backup):
                self.verdict.require(backup.is_released or any(deletion.may_orphan(backup) for deletion in self.deletions),
                                     "backup-lost", f"{backup.name} remains, but its base was pruned")
                backup.is_released = True
        known = {backup.name for backup in self.existing()}
        for path in sorted(self.directory.glob(f"*/{MANIFEST}")):
            if path.parent.name not in known:
                self.add(path)

    def add(self, path: pathlib.Path) -> None:
        manifest = json.loads(path.read_bytes())["manifest"]
        files = {file: content(file) for file in (path, *(path.with_name(part["file"]) for part in manifest["parts"]))}
        for part in manifest["parts"]:
            self.verdict.require(hashlib.sha256(files[path.with_name(part["file"])] or b"").hexdigest() == part["sha256"],
                                 "backup-modified", f"{path.parent.name} was published without its part {part['file']}")
        self.all.append(Backup(path.parent.name, manifest["cluster"], manifest["revision"], manifest.get("after"),
                               manifest["time_ms"] // 1000, files))
        self.verdict.event("incremental backup" if manifest.get("after") else "full backup", path.parent.name)
        if len(manifest["parts"]) > 1:
            self.verdict.event("backup of several parts")
