"""Load through the Python client, with its default options.

driver.py ENDPOINTS locks COUNTER_KEY             prints `ok` or an error for each lock cycle, until SIGTERM
driver.py ENDPOINTS puts TASKS WARMUP_S SECONDS   prints an empty line after the warm-up, and then a JSON report
"""

import asyncio
import itertools
import json
import random
import signal
import statistics
import sys
import time

import caucus  # type: ignore[import-not-found]

# The names spread over all groups.
LOCKS = 32
LOCK_PAUSE_S = 0.5
# Without a limit, the client would retry a failing acquisition forever.
LOCK_WAIT_S = 10
# The defaults of `caucus bench`.
KEYS, DIRECTORIES, VALUE_BYTES = 10_000, 4096, 256


async def locks(client: caucus.AsyncClient, counter: str) -> None:
    """Increments a counter under each lock. The counter reveals a retry of the library that runs twice."""
    stopped, names = asyncio.Event(), itertools.cycle(f"sustained-{number}" for number in range(LOCKS))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    previous: int | None = 0
    while not stopped.is_set():
        try:
            async with await client.lock(next(names), wait=LOCK_WAIT_S):
                value = await client.increment(counter)
            print("ok" if previous in (None, value - 1) else f"an increment changed {previous} to {value}")
            previous = value
        except caucus.CaucusError as error:
            print(repr(error))
            previous = None
        await asyncio.sleep(LOCK_PAUSE_S)


async def puts(client: caucus.AsyncClient, tasks: int, warmup_s: int, seconds: int) -> None:
    begin, latencies = time.monotonic() + warmup_s, list[float]()

    async def loop() -> None:
        while (sent := time.monotonic()) < begin + seconds:
            index = random.randrange(KEYS)
            await client.put(f"/bench/{index % DIRECTORIES}/{index}", random.randbytes(VALUE_BYTES // 2).hex())
            if begin <= (now := time.monotonic()) < begin + seconds:
                latencies.append(now - sent)

    asyncio.get_running_loop().call_later(warmup_s, print)
    await asyncio.gather(*(loop() for _ in range(tasks)))
    print(json.dumps({"operations_per_s": len(latencies) / seconds,
                      "latency_us": {"p99": 1e6 * statistics.quantiles(latencies, n=100)[-1]}}))


async def main(endpoints: str, workload: str, *arguments: str) -> None:
    async with caucus.AsyncClient(endpoints) as client:
        await (locks(client, *arguments) if workload == "locks" else puts(client, *map(int, arguments)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
