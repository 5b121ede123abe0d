"""Runs the Python client in gunicorn, with forked, threaded and gevent workers, with and without preloading.

In each mode, concurrent requests increment a counter under a lock, before and after a replacement of the workers. One request
then holds a lock, a leadership and a registration while a node is frozen for longer than their TTL. The log must show no error
after the shutdown. The test installs gunicorn and gevent into a cached virtual environment.
"""

import argparse
import os
import pathlib
import re
import signal
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from lib.pyharness import cli, programs
from lib.pyharness.cluster import Cluster
from lib.pyharness.system import HOST, NODES, REQUEST_ERRORS, Failed, System, await_condition, fetch, free_ports, tail

PACKAGES = ["gunicorn[gevent]==27.0.1", "gevent==26.9.0", "aiohttp==3.14.5", "yarl==1.25.1"]
# A single gevent worker must serve the other requests while one request waits.
MODES = {
    "sync": ["--workers=3"],
    "sync-preload": ["--workers=3", "--preload"],
    "gthread-preload": ["--workers=2", "--threads=4", "--preload"],
    "gevent": ["--workers=1", "--worker-class=gevent"],
    "gevent-preload": ["--workers=1", "--worker-class=gevent", "--preload"],
}
TTL_S = 10
REQUESTS = 40
TIMEOUT_S = 90


def install() -> pathlib.Path:
    """Returns the gunicorn executable."""
    folder = programs.CACHE / f"gunicorn-{sys.implementation.cache_tag}"
    if not (folder / "bin/pip").exists():
        programs.run([sys.executable, "-m", "venv", "--clear", str(folder)], programs.ROOT, dict(os.environ))
    programs.run([str(folder / "bin/pip"), "install", *PACKAGES], programs.ROOT, dict(os.environ))
    return folder / "bin/gunicorn"


class Gunicorn(System):
    """A server whose client starts at the node `first`, and must resolve the names of the nodes."""

    def __init__(self, mode: str, directory: pathlib.Path, executable: pathlib.Path, cluster: Cluster, first: int) -> None:
        super().__init__(mode, directory)
        self.executable = executable
        self.nodes = cluster.endpoints[first - 1:] + cluster.endpoints[:first - 1]
        self.log = self.directory / "gunicorn.log"

    def start(self) -> None:
        self.endpoints = [f"{HOST}:{free_ports(1)[0]}"]
        path = [programs.ROOT / "router/sdk/python/src", programs.ROOT / "tests"]
        environment = {"TEST_NAME": self.name, "TEST_TTL_S": str(TTL_S), "PYTHONDONTWRITEBYTECODE": "1",
                       "TEST_ENDPOINTS": ",".join(self.nodes).replace(HOST, "localhost"),
                       "PYTHONPATH": os.pathsep.join(map(str, path))}
        self.spawn("gunicorn", [str(self.executable), f"--bind={self.endpoints[0]}", f"--timeout={TIMEOUT_S}",
                                "--no-control-socket", *MODES[self.name],
                                "long.applications.gunicorn_app:application"], environment)
        self.wait_until(lambda: fetch(f"http://{self.endpoints[0]}/holding"), self.log)

    def get(self, route: str) -> str:
        with urllib.request.urlopen(f"http://{self.endpoints[0]}/{route}", timeout=TIMEOUT_S) as response:
            return str(response.read().decode())

    def replace_workers(self) -> None:
        def exits() -> int:
            return self.log.read_text().count("Worker exiting")

        workers = int(MODES[self.name][0].partition("=")[2])
        self.processes[0].send_signal(signal.SIGHUP)
        await_condition("exit of the workers", lambda: exits() == workers, TIMEOUT_S)


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failed(f"{what}: expected {expected!r}, found {found!r}")


def count(server: Gunicorn, first: int) -> set[str]:
    """Returns the process IDs of the workers that have responded."""
    with ThreadPoolExecutor(8) as pool:
        responses = [response.split() for response in pool.map(server.get, ["count"] * REQUESTS)]
    expect("the counter", sorted(int(number) for number, _ in responses), list(range(first, first + REQUESTS)))
    return {pid for _, pid in responses}


def freeze(server: Gunicorn, cluster: Cluster, node: int) -> None:
    with ThreadPoolExecutor(1) as pool:
        holder = pool.submit(server.get, "hold")
        await_condition("leadership", lambda: server.get("holding") == "True", TIMEOUT_S)
        cluster.nodes[node].send_signal(signal.SIGSTOP)
        try:
            time.sleep(TTL_S * 1.5)
            server.get("release")
            expect("the losses", holder.result(), "none")
        finally:
            cluster.nodes[node].send_signal(signal.SIGCONT)
    cluster.await_ready(node, cluster.endpoints[node - 1])


def exercise(server: Gunicorn, cluster: Cluster, node: int) -> None:
    with server:
        workers = count(server, 1)
        server.replace_workers()
        expect("the workers that were not replaced", workers & count(server, REQUESTS + 1), set())
        inherited = "ClosedError False" if "--preload" in MODES[server.name] else "TimeoutError True"
        expect("the objects of the import", server.get("inherited"), inherited)
        freeze(server, cluster, node)
        expect("the lock of the import", server.get("importer"), "True")
    expect("the errors in the log", re.findall(r"Traceback|Unclosed|destroyed|is lost|CRITICAL", server.log.read_text()), [])


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--modes", MODES)


def run(options: argparse.Namespace) -> int:
    executable = install()
    with cli.scratch(options) as directory, Cluster("caucus", directory, options.caucus) as cluster:
        for index, mode in enumerate(options.modes):
            node = index % NODES + 1
            server = Gunicorn(mode, directory, executable, cluster, node)
            try:
                exercise(server, cluster, node)
            except (Failed, *REQUEST_ERRORS) as failure:
                raise Failed(f"{mode}: {failure}\n{tail(server.log)}") from failure
            print(f"ok  {mode}, with node {node} frozen", flush=True)
    print("all checks passed")
    return 0
