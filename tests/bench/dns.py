"""Compares DNS throughput with CoreDNS and its etcd plugin, and measures how soon DNS shows a change of health.

Three Caucus nodes and three etcd members hold the same services. dnsperf sends A and SRV queries over UDP to one Caucus node,
to CoreDNS, and to CoreDNS with its cache plugin, in alternating turns. A change of health is timed from the start of a
heartbeat request on one node to the first changed answer of another node.

The exit code is 1 if Caucus is slower than CoreDNS without a cache, or if a change takes more than a second. The benchmark
requires dnsperf, and Go for the first build of CoreDNS and etcd.
"""

import argparse
import base64
import concurrent.futures
import functools
import json
import pathlib
import re
import socket
import statistics
import struct
import subprocess
import sys
import time
import urllib.request

from bench import binaries
from bench.competitors import Etcd
from lib.pyharness import cli, programs
from lib.pyharness.cluster import Cluster, dev_settings
from lib.pyharness.system import HOST, Failed, System, free_ports

SERVICES = [f"s{number}" for number in range(100)]
INSTANCES = 3
TYPES = {"A": 1, "SRV": 33}
OUTSTANDING = 64
ROUNDS = 3
TURN_S = 2
CHANGES = 100
CHANGE_MS_MAX = 1000
TIMEOUT_S = 10


class CoreDns(System):
    """One process with two ports. The second port adds the cache plugin, whose answers can be 30 s old."""

    def __init__(self, directory: pathlib.Path, program: pathlib.Path, etcd: Etcd) -> None:
        super().__init__("coredns", directory)
        self.program = program
        self.etcd = etcd
        self.ports = free_ports(2)

    def start(self) -> None:
        endpoints = " ".join(f"http://{endpoint}" for endpoint in self.etcd.endpoints)
        self.directory.mkdir()
        (self.directory / "Corefile").write_text("".join(
            f"caucus:{port} {{\nbind {HOST}\n{cache}\netcd {{\nendpoint {endpoints}\n}}\n}}\n"
            for port, cache in zip(self.ports, ("", "cache 30"), strict=True)))
        log = self.spawn("coredns", [str(self.program), "-conf", "Corefile"])
        self.wait_until(lambda: "CoreDNS-" in log.read_text(), log)


def send(method: str, endpoint: str, path: str, body: object) -> None:
    request = urllib.request.Request(f"http://{endpoint}{path}", json.dumps(body).encode(), method=method)
    urllib.request.urlopen(request, timeout=TIMEOUT_S).close()


def register(caucus: Cluster, etcd: Etcd, service: str) -> None:
    for instance in range(INSTANCES):
        address = f"192.0.2.{instance + 1}"
        send("PUT", caucus.endpoints[0], f"/v1/services/{service}/i{instance}", {"address": address, "port": 80, "ttl": 3600})
        put = {"key": f"/skydns/caucus/service/{service}/i{instance}", "value": json.dumps({"host": address, "port": 80})}
        send("POST", etcd.endpoints[0], "/v3/kv/put", {key: base64.b64encode(put[key].encode()).decode() for key in put})


def await_answers(port: int, service: str, kind: str, count: int) -> None:
    """Repeats a query until its response has `count` answers."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in (service, "service", "caucus", ""))
    query = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + name + struct.pack("!2H", TYPES[kind], 1)
    deadline = time.monotonic() + TIMEOUT_S
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT_S)
        while time.monotonic() < deadline:
            client.sendto(query, (HOST, port))
            if int.from_bytes(client.recv(512)[6:8]) == count:
                return
            time.sleep(0.0005)
    raise Failed(f"port {port} did not return {count} {kind} records for {service} within {TIMEOUT_S} s")


def turn(port: int, queries: pathlib.Path) -> tuple[float, int]:
    """Returns the answered queries per second, and the number of lost queries."""
    command = ["dnsperf", "-s", HOST, "-p", port, "-d", queries, "-l", TURN_S, "-q", OUTSTANDING, "-t", 1]
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=TURN_S + TIMEOUT_S, check=False)
    report = dict(re.findall(r"^ +([A-Z][\w ]+): +(.+)$", done.stdout, re.MULTILINE))
    if done.returncode or not re.fullmatch(r"NOERROR \d+ \(100.00%\)", report.get("Response codes", "")):
        raise Failed(f"queries to port {port} failed:\n{done.stdout[-1000:]}{done.stderr}")
    return float(report["Queries per second"]), int(report["Queries lost"].split()[0])


def throughput(ports: dict[str, int], queries: pathlib.Path) -> dict[str, float]:
    """Checks every answer once, and then prints and returns the median throughput of each server."""
    questions = [(service, kind) for service in SERVICES for kind in TYPES]
    queries.write_text("".join(f"{service}.service.caucus {kind}\n" for service, kind in questions))
    for port in ports.values():
        for service, kind in questions:
            await_answers(port, service, kind, INSTANCES)
    rounds = [{name: turn(port, queries) for name, port in ports.items()} for _ in range(ROUNDS)]
    medians = {}
    for name in ports:
        rates, lost = zip(*(turns[name] for turns in rounds), strict=True)
        medians[name] = statistics.median(rates)
        print(f"{name:20}{medians[name]:9,.0f} queries/s ({min(rates):,.0f} to {max(rates):,.0f}), {sum(lost)} lost")
    return medians


def health_changes_ms(endpoint: str, port: int) -> list[float]:
    delays = []
    for service in SERVICES[:CHANGES // 2]:
        for status, count in (("critical", INSTANCES - 1), ("passing", INSTANCES)):
            begin = time.monotonic()
            send("POST", endpoint, f"/v1/services/{service}/i0/heartbeat", {"status": status})
            await_answers(port, service, "A", count)
            delays.append(1000 * (time.monotonic() - begin))
    return delays


def measure(binary: pathlib.Path, etcd_program: pathlib.Path, directory: pathlib.Path) -> bool:
    """Returns whether both targets are met."""
    coredns_program = binaries.coredns()
    etcd_version = programs.asked([str(etcd_program), "--version"]).split()[2]
    print(f"CoreDNS {binaries.version('coredns')}, etcd {etcd_version}; {len(SERVICES)} services of {INSTANCES} instances; "
          f"{OUTSTANDING} outstanding queries; median of {ROUNDS} turns of {TURN_S} s", flush=True)
    with (Cluster("caucus", directory, binary, dev_settings(), protocols=["dns"]) as caucus,
          Etcd("etcd", directory, etcd_program) as etcd, CoreDns(directory, coredns_program, etcd) as coredns):
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(functools.partial(register, caucus, etcd), SERVICES))
        port = int(caucus.listeners["dns"][-1].rsplit(":", 1)[1])
        ports = {"Caucus": port, "CoreDNS": coredns.ports[0], "CoreDNS with cache": coredns.ports[1]}
        rates = throughput(ports, directory / "queries")
        delays = health_changes_ms(caucus.endpoints[0], port)
    print(f"Caucus / CoreDNS: {rates['Caucus'] / rates['CoreDNS']:.1f} ×")
    print(f"{len(delays)} changes of health: median {statistics.median(delays):.1f} ms, maximum {max(delays):.1f} ms")
    return rates["Caucus"] >= rates["CoreDNS"] and max(delays) <= CHANGE_MS_MAX


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The benchmark has only the common options."""


def run(options: argparse.Namespace) -> int:
    programs.need("dnsperf", "install the package dnsperf")
    with cli.scratch(options) as directory:
        if measure(options.caucus, binaries.etcd(), directory):
            return 0
    print("a target was missed", file=sys.stderr)
    return 1
