"""Profiles the CPU usage of Caucus nodes with `perf`, and attributes each sample to a component."""

import collections
import contextlib
import pathlib
import re
import signal
import subprocess
from collections.abc import Iterator

from lib.pyharness.programs import need
from lib.pyharness.system import STOP_TIMEOUT_S, Failed, System, die_with_parent

PERMISSION_HINT = "run it as root, or with kernel.perf_event_paranoid at 1"
# The first pattern that matches `THREAD [k or .] FUNCTION` applies.
PARTS = {
    "kernel: files and syncs": r"^(engine-sync|rocksdb\S*) +\[k\]",
    "kernel: TCP, switches of threads": r"\[k\]",
    "RocksDB": r"rocksdb|LZ4|caucus_engine",
    "copies, comparisons, allocations": r"mem(move|cpy|cmp|set)|\b_?mi_|malloc|\] <?(bytes|alloc)::",
    "HTTP, HTTP/2, gRPC": r"h2::|hyper|(?<!caucus_)http::|httparse|tonic|axum",
    "protobuf": r"prost|caucus_api|caucus_etcd_wire",
    "frontend and router": r"caucus_(frontend|access|recipes|http|etcd_server|zookeeper_server|router|node_client|ring)",
    "state machine, sequencer, reads": r"caucus_shard|caucus_raft::state|quick_cache|hashbrown",
    "Raft, oracle, links": r"openraft|caucus_(raft|peer|placement)",
    "tokio and all else": r"",
}


@contextlib.contextmanager
def recording(system: System, file: pathlib.Path) -> Iterator[None]:
    """Samples the processes of a system for the duration of a block."""
    need("perf", "required for profiles; the Debian package is linux-perf")
    command = ["perf", "record", "--quiet", "--no-buildid", "--freq", "999", "--output", str(file),
               "--pid", ",".join(map(str, system.pids())), "--control", "fd:0,1"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0,
                          preexec_fn=die_with_parent) as perf:  # noqa: PLW1509 - no threads run
        try:
            # perf needs about a second to attach, and acknowledges the command only when it is sampling.
            assert perf.stdin and perf.stdout
            perf.stdin.write(b"ping\n")
            if not perf.stdout.readline():
                raise Failed(f"perf failed to start: {PERMISSION_HINT}")
            yield
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait(STOP_TIMEOUT_S)


def shares(file: pathlib.Path) -> dict[str, float]:
    """Returns each component's fraction of all samples."""
    command = ["perf", "report", "--input", str(file), "--quiet", "--stdio", "--fields", "sample,comm,symbol"]
    lines = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    samples = collections.Counter[str]()
    for count, place in re.findall(r"^ *(\d+) +(.*)", lines, re.MULTILINE):
        samples[next(part for part, pattern in PARTS.items() if re.search(pattern, place))] += int(count)
    if not samples:
        raise Failed(f"perf recorded no samples: {PERMISSION_HINT}")
    return {part: samples[part] / samples.total() for part in PARTS}
