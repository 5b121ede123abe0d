"""The choices of a seed."""

import dataclasses
import itertools
import math
import random

from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import NODES

CAUSES = ("small values", "large values", "snapshot", "other files")
COMBINATIONS = tuple(itertools.product(CAUSES, (1, NODES)))
# The default of `storage.free_space_reserve_bytes`.
RESERVE_BYTES = 64 * MEBIBYTE
SMALL_BALLAST_BYTES = RESERVE_BYTES
# RocksDB stores small values in its tables, and large values in blob files.
SMALL_VALUE_BYTES = (256, 1200)
LARGE_VALUE_BYTES = (4000, 500_000)
# With less room, a node may miss too little of the log to need a snapshot, and the status finds too little data to discard.
ROOM_MIB_MIN = 300


@dataclasses.dataclass(frozen=True)
class Plan:
    seed: int
    cause: str
    # The nodes whose disks fill up.
    nodes: tuple[int, ...]
    volume_gib: int
    # The free space above the reserve at the start.
    room_bytes: int
    value_bytes: int
    # The share of the writes that overwrite keys, and so create history.
    history_share: float
    # The free space that another program leaves.
    left_bytes: int
    # Whether the cause continues at full speed beyond the reserve.
    overruns: bool

    def is_external(self) -> bool:
        return self.cause == "other files"

    def receiver(self) -> int | None:
        return self.nodes[0] if self.cause == "snapshot" else None

    def usable_bytes(self, node: int) -> int | None:
        """Returns a limit if the node needs a small ballast: the status advises deletions only if no larger files exist."""
        is_paused = self.overruns and len(self.nodes) == 1
        if node not in self.nodes or node == self.receiver() or self.is_external() or self.history_share or is_paused:
            return None
        return RESERVE_BYTES + self.room_bytes + SMALL_BALLAST_BYTES

    def __str__(self) -> str:
        return (f"{self.cause}{' with an overrun' * self.overruns} on node{'s' * (len(self.nodes) > 1)} "
                f"{', '.join(map(str, self.nodes))}; {self.room_bytes // MEBIBYTE} MiB of room on {self.volume_gib} GiB; "
                f"values of {self.value_bytes} B, {self.history_share:.0%} history")


def draw(seed: int, room_mib_max: int) -> Plan:
    """Consecutive seeds cycle through the combinations. Each cycle changes their history and their overrun."""
    choices = random.Random(seed)
    cycle, position = divmod(seed, len(COMBINATIONS))
    cause, extent = COMBINATIONS[position]
    room_mib = choices.randint(room_mib_max * 2 // 3, room_mib_max)
    sizes = {"small values": SMALL_VALUE_BYTES, "large values": LARGE_VALUE_BYTES}
    smallest, largest = sizes.get(cause) or choices.choice(list(sizes.values()))
    return Plan(
        seed=seed, cause=cause, nodes=tuple(choices.sample(range(1, NODES + 1), extent)),
        # The other nodes need space for the state, the log, the WAL and a compaction.
        volume_gib=max(choices.choice((2, 4, 10)), math.ceil(6 * room_mib / 1024)),
        room_bytes=room_mib * MEBIBYTE,
        # A multiple of three bytes has no padding in base64.
        value_bytes=3 * math.ceil(smallest * (largest / smallest) ** choices.random() / 3),
        history_share=(1, 0, 0.5)[(cycle + position) % 3],
        left_bytes=int(choices.uniform(0.3, 0.9) * RESERVE_BYTES),
        overruns=(cycle + position + position // 2) % 2 == 1)
