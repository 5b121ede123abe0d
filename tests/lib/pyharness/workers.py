"""Worker processes for concurrent seeds."""

import multiprocessing
import signal
from concurrent.futures import ProcessPoolExecutor

from lib.pyharness import system


def start_worker(ports: multiprocessing.SimpleQueue[range]) -> None:
    system.die_with_parent()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    system.PORTS = ports.get()


def worker_pool(jobs: int) -> ProcessPoolExecutor:
    """Gives each worker its own ports, so that two seeds never choose the same one."""
    context = multiprocessing.get_context("fork")
    ports, share = context.SimpleQueue(), len(system.PORTS) // jobs
    for job in range(jobs):
        ports.put(system.PORTS[job * share:(job + 1) * share])
    return ProcessPoolExecutor(jobs, context, start_worker, (ports,))
