"""Clients that time writes and their watch events while keys move."""

import dataclasses
import http.client
import itertools
import json
import threading
import time
import urllib.request
from typing import Any

from bench.split.workload import DIRECTORY
from lib.pyharness.cluster import REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import REQUEST_ERRORS, Failed

# The probes cause about half of the load. A measured pause can be longer than the real one by this interval.
PROBE_INTERVAL_S = 0.01


@dataclasses.dataclass
class ProbeWrite:
    """One request of a probe. A failed request has no revision."""

    begin: float
    end: float
    revision: int | None


class Probes:
    """One writer for each key, and one watch of the whole directory that is never reopened.

    The keys must end in `-probe`. The node merges all events of the directory, but sends only those of the probes, so that
    the lag does not include this process's parsing of the other writes.
    """

    def __init__(self, cluster: Cluster, keys: list[str]) -> None:
        self.writes: list[ProbeWrite] = []
        self.pauses_ms: list[float] = []
        self.arrivals: dict[int, float] = {}
        self.watch_end: str | None = None
        self.stopping = threading.Event()
        url = f"http://{cluster.endpoints[0]}/v1/watch?prefix={DIRECTORY}&glob={DIRECTORY}*-probe&keys_only"
        request = urllib.request.Request(url, headers={"accept": "application/x-ndjson"})
        stream = urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S)
        threading.Thread(target=self.watch, args=(stream,), daemon=True).start()
        targets = zip(itertools.cycle(cluster.endpoints), keys)
        self.writers = [threading.Thread(target=self.write, args=target, daemon=True) for target in targets]
        for writer in self.writers:
            writer.start()

    def watch(self, stream: Any) -> None:
        try:
            for line in stream:
                message = json.loads(line)
                if message["event"] == "changes":
                    self.arrivals[message["revision"]] = time.monotonic()
                elif message["event"] == "end":
                    self.watch_end = line.decode()
                    return
            self.watch_end = "the node closed it"
        except REQUEST_ERRORS as error:
            self.watch_end = str(error)

    def write(self, endpoint: str, key: str) -> None:
        connection = http.client.HTTPConnection(endpoint, timeout=REQUEST_TIMEOUT_S)
        served_by, served_at = None, 0.0
        while not self.stopping.wait(PROBE_INTERVAL_S):
            begin, revision = time.monotonic(), None
            try:
                connection.request("PUT", f"/v1/kv/{key.replace('/', '%2F')}", b"1", {"content-type": "application/json"})
                response = connection.getresponse()
                body = response.read()
                if response.status < 300:
                    revision = int(json.loads(body)["revision"])
                    group = response.getheader("Caucus-Position", "").split(",")[0]
                    if served_by not in (None, group):
                        self.pauses_ms.append(1000 * (time.monotonic() - served_at))
                    served_by, served_at = group, time.monotonic()
                else:
                    note(f"  the write of {key} failed: {response.status} {body[:300]!r}")
            except REQUEST_ERRORS as error:
                note(f"  the write of {key} failed: {error}")
                connection.close()
            self.writes.append(ProbeWrite(begin, time.monotonic(), revision))

    def stop(self) -> None:
        """Ends the writes, and waits until the watch has delivered all of them."""
        self.stopping.set()
        for writer in self.writers:
            writer.join()
        written = {write.revision for write in self.writes if write.revision is not None}
        deadline = time.monotonic() + 10
        while missing := written - set(self.arrivals):
            if self.watch_end is not None:
                raise Failed(f"the watch ended: {self.watch_end}")
            if time.monotonic() > deadline:
                raise Failed(f"the watch did not deliver {len(missing)} writes, the first at revision {min(missing)}")
            time.sleep(0.1)

    def during(self, begin: float, end: float) -> list[ProbeWrite]:
        return [write for write in self.writes if write.begin < end and write.end > begin]

    def longest_ms(self, begin: float, end: float) -> float:
        return 1000 * max((write.end - write.begin for write in self.during(begin, end)), default=0)

    def lag_ms(self, begin: float, end: float) -> float:
        """The longest time from the start of a write to its event."""
        lags = (self.arrivals[write.revision] - write.begin for write in self.during(begin, end) if write.revision is not None)
        return 1000 * max(lags, default=0)
