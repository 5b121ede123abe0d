#!/usr/bin/env python3
"""Runs Flink, SolrCloud and Kafka with SASL on the ZooKeeper port of three Caucus nodes, through an idle minute and node kills.

    tests/bench/zookeeper-programs CAUCUS [--programs flink,solr,kafka]

CAUCUS is the binary. The programs share one cluster on loopback. Each must keep its connections while it is idle, and must keep
its sessions and complete work while each node is killed in turn. Two nodes are then killed at once, and the programs must work
again after the quorum returns; Flink must then recover its job in new processes. The script requires a JDK and Maven, and exits
with 1 if a check fails. A failed run keeps its logs.
"""

import argparse
import contextlib
import functools
import pathlib
import shutil
import sys
import tempfile
import time
from collections.abc import Callable

sys.dont_write_bytecode = True

import programs  # noqa: E402 - dont_write_bytecode must be set first
from applications import SASL_PASSWORD, SASL_USER, Application, Flink, Kafka, Solr  # noqa: E402
from cluster import Cluster  # noqa: E402
from systems import HOST, NODES, Failed, free_ports  # noqa: E402

APPLICATIONS: dict[str, type[Application]] = {"flink": Flink, "solr": Solr, "kafka": Kafka}
IDLE_S = 60
# Longer than Kafka's session timeout of 18 s.
OUTAGE_S = 20


class Ensemble(Cluster):
    """A cluster whose nodes serve the ZooKeeper protocol."""

    def __init__(self, directory: pathlib.Path, binary: pathlib.Path) -> None:
        super().__init__("caucus", directory, binary, ["balance.auto=true", f"node.memory_bytes={1 << 30}"])
        self.zookeeper = [f"{HOST}:{port}" for port in free_ports(NODES)]

    def launch(self, node: int) -> None:
        log = self.directory / f"n{node}.log"
        if log.exists():
            log.rename(log.with_stem(f"n{node}-until-{time.strftime('%H%M%S')}"))
        self.spawn(f"n{node}", [str(self.binary), "server", "--config", f"n{node}.toml", *self.settings,
                                "--set", f"listen.zookeeper={self.zookeeper[node - 1]}"])
        self.nodes[node] = self.processes[-1]

    def add_sasl_user(self) -> None:
        password = self.directory / "password"
        password.write_text(SASL_PASSWORD)
        self.command("user", "set", SASL_USER, "--sasl", "--new-password-from", password)


class Scenario:
    """The phases of a run. A failed check is counted, and the run continues."""

    def __init__(self, cluster: Ensemble, applications: list[Application]) -> None:
        self.cluster = cluster
        self.applications = applications
        self.failures = 0

    def check(self, phase: str, application: Application, check: Callable[[], str]) -> None:
        try:
            result = f"ok      {check()}"
        except Failed as failure:
            self.failures += 1
            result = f"FAILED  {failure}"
        print(f"{time.strftime('%H:%M:%S')}  {phase:<22}{application.name:<7}{result}", flush=True)

    def work(self, phase: str) -> None:
        for application in self.applications:
            self.check(phase, application, application.work)

    def expect_status(self, phase: str, *colors: str) -> None:
        for application in self.applications:
            if isinstance(application, Solr):
                self.check(phase, application, functools.partial(application.expect_status, *colors))

    def idle(self) -> None:
        before = [application.connections() for application in self.applications]
        time.sleep(IDLE_S)
        for application, connections in zip(self.applications, before, strict=True):
            self.check(f"idle for {IDLE_S} s", application, functools.partial(kept_connections, application, connections))
        self.work(f"idle for {IDLE_S} s")

    def kill_each_node(self) -> None:
        before = [application.connections() for application in self.applications]
        for node in range(1, NODES + 1):
            self.cluster.kill(node)
            self.work(f"node {node} killed")
            self.expect_status(f"node {node} killed", "yellow", "red")
            self.cluster.restart(node)
            self.expect_status(f"node {node} restarted", "green")
        for application, connections in zip(self.applications, before, strict=True):
            self.check("all nodes restarted", application, functools.partial(kept_sessions, application, connections))

    def lose_quorum(self) -> None:
        for node in (1, 2):
            self.cluster.kill(node)
        self.expect_status("quorum lost", "red")
        time.sleep(OUTAGE_S)
        self.expect_status(f"no quorum for {OUTAGE_S} s", "red")
        for node in (1, 2):
            self.cluster.restart(node)
        self.expect_status("quorum restored", "green")
        # Flink exits by design if an outage outlasts its three randomized retries, and expects a supervisor to restart it.
        for application in self.applications:
            if isinstance(application, Flink):
                application.replace_processes()
        self.work("quorum restored")

    def run(self) -> None:
        self.work("healthy")
        self.expect_status("healthy", "green")
        self.idle()
        self.kill_each_node()
        self.lose_quorum()
        for application in self.applications:
            if isinstance(application, Kafka):
                self.check("ACLs", application, application.check_acls)


def kept_connections(application: Application, before: list[str]) -> str:
    if added := len(application.connections()) - len(before):
        raise Failed(f"{added} reconnections")
    return "no reconnection"


def kept_sessions(application: Application, before: list[str]) -> str:
    after = application.connections()
    if added := set(after) - set(before):
        raise Failed(f"new sessions: {', '.join(sorted(added))}")
    return f"no new session; reconnections: {len(after) - len(before)}"


def run(binary: pathlib.Path, names: list[str], directory: pathlib.Path) -> int:
    """Returns the number of failed checks."""
    programs.need("javac", "a JDK is required to run the programs")
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Ensemble(directory, binary))
        if "kafka" in names:
            cluster.add_sasl_user()
        applications = []
        for name in names:
            applications.append(stack.enter_context(APPLICATIONS[name](directory, cluster.zookeeper)))
            print(f"started {name} {applications[-1].version}", flush=True)
        scenario = Scenario(cluster, applications)
        scenario.run()
        return scenario.failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path)
    parser.add_argument("--programs", default=",".join(APPLICATIONS), help="comma-separated; the default is %(default)s")
    parser.add_argument("--keep", action="store_true", help="keep the logs and data of a successful run too")
    args = parser.parse_args()
    names = list(dict.fromkeys(args.programs.split(",")))
    if unknown := [name for name in names if name not in APPLICATIONS]:
        parser.error(f"unknown program {unknown[0]!r}; the programs are {', '.join(APPLICATIONS)}")
    if not args.caucus.is_file():
        parser.error(f"{args.caucus} is not a file")
    directory = pathlib.Path(tempfile.mkdtemp(prefix="caucus-zookeeper-programs-"))
    try:
        failures = run(args.caucus.resolve(), names, directory)
    except Failed as failure:
        sys.exit(f"error: {failure}\nlogs: {directory}")
    if failures:
        sys.exit(f"failed checks: {failures}\nlogs: {directory}")
    print("all checks passed")
    if args.keep:
        print(f"logs: {directory}")
    else:
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
