"""The causes of a full disk."""

import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from lib.pyharness.cluster import metric_sum
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import Failed, fetch
from long.full_disk.ledger import Block
from long.full_disk.plan import RESERVE_BYTES
from long.full_disk.world import POLL_S, RETRY_S, World

BLOCK_BYTES = 500_000
BLOCK_KEYS_MAX = 1000
WRITERS = 4
DIRECTORIES = 8
OVERWRITTEN_BLOCKS = 8
# A disk counts as full once the status has named it for this long, because a flush or a log purge can free some space.
STEADY_S = 4
# A fill fails if neither a write nor the status has made progress for this long.
STALLED_S = 60
PACED_PAUSE_S = 0.05
# A disk stays low up to this level. The samples can miss the moment at which it was below the reserve itself.
RECOVERED_BYTES = RESERVE_BYTES * 5 // 4
RECEIVED_BYTES = r'caucus_raft_snapshot_bytes_total\{direction="received"\}'
REFUSED_SNAPSHOTS = r'caucus_raft_snapshots_total\{direction="received",result="(?!ok)\w+"\}'


class Filler:
    def __init__(self, world: World) -> None:
        self.world, self.plan, self.numbers = world, world.plan, itertools.count()
        self.written_bytes = 0
        # The least free space of each volume, less the data that the node has yet to store.
        self.lowest_bytes = {node: volume.free_bytes() for node, volume in world.volumes.items()}

    def next_block(self) -> Block:
        """The data of a snapshot goes to one directory, and so to the log of one group."""
        ledger, number = self.world.ledger, next(self.numbers)
        is_history = ledger.random.random() < self.plan.history_share
        name = f"history{number % OVERWRITTEN_BLOCKS}" if is_history else f"live{number}"
        directory = 0 if self.plan.receiver() else number % DIRECTORIES
        keys = max(1, min(BLOCK_KEYS_MAX, BLOCK_BYTES // self.plan.value_bytes))
        return ledger.block(f"/fill/{directory}/{name}/", keys, self.plan.value_bytes)

    def write_round(self, writers: int = WRITERS) -> bool:
        """Writes different blocks concurrently, and returns whether any write has succeeded."""
        blocks = [self.next_block() for _ in range(writers)]
        versions = [self.world.ledger.new_version(block) for block in blocks]
        with ThreadPoolExecutor(writers) as pool:
            responses = list(pool.map(self.world.write, blocks, versions))
        written = sum(block.size_bytes() for block, response in zip(blocks, responses, strict=True) if response.is_ok())
        self.written_bytes += written
        self.world.supervise()
        return written > 0

    def write(self, size_bytes: int) -> None:
        """Writes an amount for which a quorum has room."""
        end, deadline = self.written_bytes + size_bytes, time.monotonic() + RETRY_S
        while self.written_bytes < end:
            if self.write_round():
                deadline = time.monotonic() + RETRY_S
            elif time.monotonic() > deadline:
                raise Failed(f"writes have failed for {RETRY_S} s: {self.world.last_refusal}")
            else:
                self.world.pause()

    def observe(self, nodes: set[int]) -> bool:
        """Samples the disks, and returns whether the status names all of these nodes that have not exited."""
        nodes = nodes & set(self.world.nodes)
        for node in nodes:
            metrics = fetch(f"http://{self.world.endpoints[node - 1]}/metrics")
            pending = int(metric_sum(metrics, "caucus_engine_memtable_bytes"))
            # A node may refuse a snapshot that does not fit.
            if node == self.plan.receiver() and metric_sum(metrics, REFUSED_SNAPSHOTS):
                pending += self.written_bytes
            self.lowest_bytes[node] = min(self.lowest_bytes[node], self.world.volumes[node].free_bytes() - pending)
        return nodes <= self.world.full_nodes()

    def press(self, nodes: set[int], is_refused: bool) -> bool:
        """Applies the cause until the next poll, and returns whether any write has succeeded."""
        volumes = [self.world.volumes[node] for node in nodes]
        # Writes stop when two disks are full, so the ballast has to take the rest of the third.
        if self.plan.is_external() or is_refused:
            for volume in volumes:
                volume.leave(self.plan.left_bytes if self.plan.is_external() else RESERVE_BYTES * 9 // 10)
        end, has_written = time.monotonic() + POLL_S, False
        while time.monotonic() < end and not self.plan.is_external():
            is_paced = not self.plan.overruns and min(volume.free_bytes() for volume in volumes) < 2 * RESERVE_BYTES
            if not self.write_round(1 if is_paced else WRITERS):
                break
            has_written = True
            time.sleep(PACED_PAUSE_S * is_paced)
        self.world.pause(max(0, end - time.monotonic()))
        return has_written

    def fill(self, nodes: set[int], is_passive: bool = False) -> None:
        """Returns when the status has steadily named these nodes. A passive fill only waits for that."""
        unnamed = progressed = time.monotonic()
        limit_bytes = self.written_bytes + 2 * self.plan.room_bytes
        while not (is_named := self.observe(nodes)) or time.monotonic() < unnamed + STEADY_S:
            if is_named or is_passive:
                self.world.pause()
            elif self.press(nodes, is_refused=len(nodes) > 1 and time.monotonic() > progressed + STEADY_S):
                progressed = time.monotonic()
            if not is_named:
                unnamed = time.monotonic()
                if unnamed > progressed + STALLED_S or self.written_bytes > limit_bytes:
                    raise Failed(f"the status does not steadily name the full disks of nodes {sorted(nodes)}")
        if above := [node for node in nodes if self.lowest_bytes[node] >= RECOVERED_BYTES]:
            raise Failed(f"the status names the disk of node {above[0]}, which has not reached its reserve: at least "
                         f"{self.lowest_bytes[above[0]] // MEBIBYTE} MiB were free beside its pending data")
        self.world.event(f"the disks of nodes {sorted(nodes)} are full after {self.written_bytes // MEBIBYTE} MiB of values")

    def send_snapshot(self, receiver: int) -> None:
        """The receiver is down while the others write. Its snapshot takes a part of the reserve, or more in an overrun."""
        self.world.kill(receiver, signal.SIGTERM)
        if senders := set(self.plan.nodes) - {receiver}:
            self.fill(senders)
        else:
            self.write(self.plan.room_bytes * 3 // 5)
        room_bytes = self.written_bytes // 4 if self.plan.overruns else self.written_bytes - RESERVE_BYTES // 4
        self.world.volumes[receiver].leave(RESERVE_BYTES + room_bytes)
        self.world.launch(receiver)
        self.world.event(f"node {receiver} returns")
        self.fill({receiver}, is_passive=True)
        if not (self.world.metric(RECEIVED_BYTES) or self.world.metric(REFUSED_SNAPSHOTS)):
            raise Failed(f"node {receiver} has neither received nor refused a snapshot")

    def reach_reserve(self) -> None:
        if receiver := self.plan.receiver():
            self.send_snapshot(receiver)
        elif self.plan.is_external():
            # Most of these writes are still unflushed when the other program takes the space.
            self.write(self.plan.room_bytes // 10)
        self.fill(set(self.plan.nodes))

    def overrun(self) -> None:
        """The cause continues: another program takes all space, or clients keep writing beside the one full node."""
        if self.plan.is_external():
            self.world.exhausted = set(self.plan.nodes)
            for _ in range(STEADY_S):
                for node in self.plan.nodes:
                    self.world.volumes[node].leave(0)
                if self.world.nodes:
                    self.write_round(1)
                self.world.pause(1)
            self.fill(set(self.plan.nodes))
        elif len(self.plan.nodes) == 1:
            self.write(RESERVE_BYTES // 2)
        self.world.event("the overrun has ended")
