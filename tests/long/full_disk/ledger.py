"""The values that each key may have.

The unit is a *block*: the keys of one prefix, which one transaction writes. The values of a block are consecutive slices of a
random text, so a version of the block is only an offset into that text.
"""

import base64
import dataclasses
import random
from typing import Literal

from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import Failed

POOL_BYTES = 24 * MEBIBYTE
Outcome = Literal["applied", "not_applied", "unknown"]
# None stands for a block that does not exist.
Version = int | None


@dataclasses.dataclass
class Block:
    prefix: str
    keys: int
    # A multiple of three.
    value_bytes: int
    acknowledged: Version = None
    # A write with an unknown outcome may take effect at any later time, even after an acknowledged write.
    unknown: set[Version] = dataclasses.field(default_factory=set)

    def size_bytes(self) -> int:
        return self.keys * self.value_bytes

    def record(self, version: Version, outcome: Outcome) -> None:
        if outcome == "applied":
            self.acknowledged = version
        elif outcome == "unknown":
            self.unknown.add(version)


class Ledger:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.pool = base64.b64encode(self.random.randbytes(POOL_BYTES)).decode()
        self.blocks: dict[str, Block] = {}

    def block(self, prefix: str, keys: int, value_bytes: int) -> Block:
        return self.blocks.setdefault(prefix, Block(prefix, keys, value_bytes))

    def new_version(self, block: Block) -> int:
        return 4 * self.random.randrange((POOL_BYTES - block.size_bytes()) // 3)

    def contents(self, block: Block, version: Version) -> dict[str, str]:
        """Returns the keys, and their values in base64."""
        if version is None:
            return {}
        length = block.value_bytes // 3 * 4
        return {f"{block.prefix}{number}": self.pool[version + number * length:version + (number + 1) * length]
                for number in range(block.keys)}

    def check(self, block: Block, found: dict[str, str]) -> None:
        if any(found == self.contents(block, version) for version in (block.acknowledged, *block.unknown)):
            return
        expected = self.contents(block, block.acknowledged)
        wrong = sorted(key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key))
        raise Failed(f"{block.prefix} differs from its last acknowledged write in {len(wrong)} keys, such as {wrong[0]}: "
                     f"{len(found)} keys exist, and {len(expected)} are expected")
