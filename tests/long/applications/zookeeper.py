"""Runs Flink, SolrCloud and Kafka with SASL on the ZooKeeper port, through an idle minute and node kills.

The programs share three nodes. Each must keep its connections while it is idle, and must keep its sessions and complete work
while each node is killed in turn. Two nodes are then killed at once, and the programs must work again after the quorum returns;
Flink must then recover its job in new processes. The test requires a JDK and Maven. A failed run keeps its logs.
"""

import argparse
import contextlib
import functools
import pathlib
import shutil
import tempfile
import time
from collections.abc import Callable

from lib.pyharness import cli, programs
from lib.pyharness.cluster import Cluster
from lib.pyharness.system import NODES, Failed
from long.applications.zookeeper_clients import SASL_PASSWORD, SASL_USER, Application, Flink, Kafka, Solr

APPLICATIONS: dict[str, type[Application]] = {"flink": Flink, "solr": Solr, "kafka": Kafka}
IDLE_S = 60
# Longer than Kafka's session timeout of 18 s.
OUTAGE_S = 20


def add_sasl_user(cluster: Cluster) -> None:
    password = cluster.directory / "password"
    password.write_text(SASL_PASSWORD)
    cluster.command("user", "set", SASL_USER, "--sasl", "--new-password-from", password)


class Scenario:
    """The phases of a run. A failed check is counted, and the run continues."""

    def __init__(self, cluster: Cluster, applications: list[Application]) -> None:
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


def count_failures(binary: pathlib.Path, names: list[str], directory: pathlib.Path) -> int:
    programs.need("javac", "a JDK is required to run the programs")
    with contextlib.ExitStack() as stack:
        settings = ["balance.auto=true", f"node.memory_bytes={1 << 30}"]
        cluster = stack.enter_context(Cluster("caucus", directory, binary, settings, protocols=["zookeeper"]))
        if "kafka" in names:
            add_sasl_user(cluster)
        applications = []
        for name in names:
            applications.append(stack.enter_context(APPLICATIONS[name](directory, cluster.listeners["zookeeper"])))
            print(f"started {name} {applications[-1].version}", flush=True)
        scenario = Scenario(cluster, applications)
        scenario.run()
        return scenario.failures


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--programs", APPLICATIONS)
    parser.add_argument("--keep", action="store_true", help="keep the logs and data of a successful run too")


def run(options: argparse.Namespace) -> int:
    options.data_dir.mkdir(parents=True, exist_ok=True)
    directory = pathlib.Path(tempfile.mkdtemp(prefix="zookeeper-", dir=options.data_dir.resolve()))
    try:
        if failures := count_failures(options.caucus, options.programs, directory):
            raise Failed(f"failed checks: {failures}")
    except Failed as failure:
        raise Failed(f"{failure}\nlogs: {directory}") from failure
    print("all checks passed")
    if options.keep:
        print(f"logs: {directory}")
    else:
        shutil.rmtree(directory)
    return 0
