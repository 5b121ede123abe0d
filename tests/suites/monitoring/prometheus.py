"""A Prometheus server that evaluates the shipped rules in compressed time, and the queries of the dashboards."""

import dataclasses
import json
import math
import pathlib
import re
import time
import urllib.parse
import urllib.request
from collections.abc import Sequence
from typing import Any

from lib.pyharness.system import HOST, System, fetch, free_ports

# The durations in the rules shrink by this factor, but not below the window of the panels' rates.
SPEEDUP = 30
WINDOW_S = 10


@dataclasses.dataclass(frozen=True)
class Target:
    """One query of a panel."""

    title: str
    legend: str
    query: str


def targets(directory: pathlib.Path) -> list[Target]:
    """Returns the queries of all dashboards. A panel that several dashboards repeat appears once."""
    panels = [panel for file in sorted(directory.glob("*.json")) for panel in json.loads(file.read_text())["panels"]]
    found = (Target(panel["title"], it["legendFormat"], it["expr"]) for panel in panels for it in panel["targets"])
    return list(dict.fromkeys(found))


def compress(rules: str) -> str:
    def shorter(match: re.Match[str]) -> str:
        seconds = int(match[2]) * {"s": 1, "m": 60, "h": 3600}[match[3]]
        return f"{match[1]}{max(WINDOW_S, seconds // SPEEDUP)}s"

    # The horizon of a prediction is a number of seconds.
    return re.sub(r"(\[|for: )(\d+)([smh])", shorter, rules).replace("* 3600)", f"* {3600 // SPEEDUP})")


class Prometheus(System):
    """Also has the second job that the manual recommends for etcd's mixin, and scrapes itself."""

    def __init__(self, directory: pathlib.Path, nodes: Sequence[str], rules: pathlib.Path) -> None:
        super().__init__("prometheus", directory)
        self.nodes = nodes
        self.rules = rules

    def start(self) -> None:
        self.endpoints = [f"{HOST}:{port}" for port in free_ports(1)]
        self.directory.mkdir()
        files = ["rules.yml", "alerts.yml"]
        for name in files:
            (self.directory / name).write_text(compress((self.rules / name).read_text()))
        jobs = [("caucus", self.nodes, "1s"), ("etcd", self.nodes, "3s"), ("prometheus", self.endpoints, "3s")]
        scrapes = [{"job_name": job, "scrape_interval": every, "static_configs": [{"targets": addresses}]}
                   for job, addresses, every in jobs]
        config = {"global": {"evaluation_interval": "1s"}, "rule_files": files, "scrape_configs": scrapes}
        (self.directory / "config.yml").write_text(json.dumps(config))
        log = self.spawn("server", ["prometheus", "--config.file=config.yml", "--storage.tsdb.path=data",
                                    f"--web.listen-address={self.endpoints[0]}"])
        self.wait_until(lambda: fetch(f"http://{self.endpoints[0]}/-/ready"), log)
        self.wait_until(lambda: len(self.read(Target("", "", "up == 1"))) == 2 * len(self.nodes) + 1, log)

    def read(self, target: Target, since: float | None = None, job: str = "caucus") -> list[tuple[str, list[float]]]:
        """Returns the legend of each series, with its current value or one for each second `since` a time. NaN is omitted."""
        query = target.query.replace("$job", job).replace("$instance", ".*").replace("$__rate_interval", f"{WINDOW_S}s")
        now = time.time()
        form = urllib.parse.urlencode({"query": query, "start": since or now, "end": now, "step": 1}).encode()
        with urllib.request.urlopen(f"http://{self.endpoints[0]}/api/v1/query_range", form, 60) as response:
            found = json.load(response)["data"]["result"]

        def parse(series: Any) -> tuple[str, list[float]]:
            legend = re.sub(r"{{(\w+)}}", lambda label: series["metric"].get(label[1], ""), target.legend)
            return legend, [float(value) for _, value in series["values"] if not math.isnan(float(value))]

        return list(map(parse, found))

    def alerts(self, state: str, since: float | None = None) -> set[str]:
        return {name for name, _ in self.read(Target("", "{{alertname}}", f'ALERTS{{alertstate=~"{state}"}}'), since)}
