"""Flink, SolrCloud and Kafka on loopback, as ZooKeeper clients. Their Java sources are in tests/suites/clients/java."""

import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import time
import urllib.error
import urllib.request
import zipfile
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from lib.pyharness import programs
from lib.pyharness.system import HOST, Failed, System, fetch, free_ports

SOURCES = programs.ROOT / "tests/suites/clients/java"
JAVA = ("nice", "-n", "5", "java", "-Xmx384m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData",
        "-Djava.net.preferIPv4Stack=true", "-Dorg.slf4j.simpleLogger.showDateTime=true",
        "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS")
TIMEOUT_S = 240
SASL_USER = "kafka"
SASL_PASSWORD = "kafka-test-password"


def request(url: str, body: bytes | None = None, content_type: str = "application/json") -> Any:
    """A GET, or a POST if there is a body. The response is JSON."""
    prepared = urllib.request.Request(url, body, {"content-type": content_type})
    try:
        with urllib.request.urlopen(prepared, timeout=TIMEOUT_S) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise Failed(f"{url} returned {error.code}: {error.read().decode()[:500]}") from error
    except OSError as error:
        raise Failed(f"{url}: {error}") from error


def eventually(check: Callable[[], str], timeout_s: float = TIMEOUT_S) -> str:
    """Repeats a check until it passes. The last failure is raised after the timeout."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return check()
        except Failed:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


class Application(System):
    """A Java program that keeps its state under the znode /NAME. A check returns a summary, or raises `Failed`."""

    NAME: ClassVar[str]
    # The Maven artifact whose version is the program's version.
    ARTIFACT: ClassVar[str]

    def __init__(self, directory: pathlib.Path, zookeeper: Sequence[str]) -> None:
        super().__init__(self.NAME, directory)
        self.hosts = ",".join(zookeeper)
        self.sources = SOURCES / self.NAME
        self.jars = programs.jars(self.sources)
        self.version = next(self.jars.glob(f"{self.ARTIFACT}-[0-9]*.jar")).stem.removeprefix(f"{self.ARTIFACT}-")
        self.port = free_ports(1)[0]
        self.logs: list[pathlib.Path] = []
        self.directory.mkdir(parents=True)
        self.java = [*JAVA, f"-Djava.io.tmpdir={self.directory}", "-cp", f"{self.directory}/classes:{self.jars}/*"]
        javac = ["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", f"{self.jars}/*", "-d", "classes"]
        programs.run([*javac, *map(str, self.sources.glob("*.java"))], self.directory, dict(os.environ))

    def work(self) -> str:
        """Checks that the program completes work that requires writes to ZooKeeper."""
        raise NotImplementedError

    def serve(self, name: str, *arguments: str) -> None:
        self.logs.append(self.spawn(name, [*self.java, *arguments]))

    def run(self, *arguments: str) -> str:
        """Runs a client, and returns its standard output."""
        command = [*self.java, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", *arguments]
        try:
            done = subprocess.run(command, cwd=self.directory, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                                  timeout=TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired as error:
            raise Failed(f"`{' '.join(arguments)}` timed out after {TIMEOUT_S} s") from error
        if done.returncode:
            raise Failed(f"`{' '.join(arguments)}` exited with {done.returncode}: {done.stdout}{done.stderr[-2000:]}")
        return done.stdout.strip()

    def logged(self, pattern: str) -> list[str]:
        """Returns the matches of a pattern in the servers' logs."""
        return [found for log in self.logs for found in re.findall(pattern, log.read_text("utf-8", "replace"))]

    def connections(self) -> list[str]:
        """Returns the session ID of every ZooKeeper connection that the servers have established."""
        found = self.logged(r"Session establishment complete on server .*session id = (0x[0-9a-f]+)")
        if not found:
            raise Failed("the logs contain no ZooKeeper session")
        return found


class Flink(Application):
    """A JobManager and a TaskManager with the default high-availability settings, and one job that takes checkpoints."""

    NAME = "flink"
    ARTIFACT = "flink-runtime"
    # Flink's start scripts normally derive these sizes.
    MEMORY_MIB: ClassVar = {"task.heap.size": 64, "task.off-heap.size": 0, "framework.heap.size": 128,
                            "framework.off-heap.size": 64, "managed.size": 16, "network.min": 16, "network.max": 16,
                            "jvm-metaspace.size": 128, "jvm-overhead.min": 64, "jvm-overhead.max": 64}
    ADDRESSES = ("jobmanager.rpc.address", "jobmanager.bind-host", "taskmanager.host", "taskmanager.bind-host",
                 "rest.address", "rest.bind-address")

    def start(self) -> None:
        settings = {
            "high-availability.type": "zookeeper", "high-availability.zookeeper.quorum": self.hosts,
            "high-availability.storageDir": (self.directory / "ha").as_uri(),
            "execution.checkpointing.dir": (self.directory / "checkpoints").as_uri(), "execution.checkpointing.interval": "5s",
            "execution.target": "remote", "rest.port": self.port, "taskmanager.cpu.cores": 1,
            **dict.fromkeys(self.ADDRESSES, HOST),
            **{f"taskmanager.memory.{name}": f"{size}m" for name, size in self.MEMORY_MIB.items()}}
        (self.directory / "config.yaml").write_text("".join(f"{key}: {value}\n" for key, value in settings.items()))
        self.java += [f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("lang", "util")]
        self.launch("first")
        self.url = f"http://{HOST}:{self.port}"
        self.wait_until(lambda: '"taskmanagers":1' in fetch(f"{self.url}/overview"), self.logs[0], TIMEOUT_S)
        self.run("Job", str(self.directory))
        self.job = f"{self.url}/jobs/{request(f'{self.url}/jobs')['jobs'][0]['id']}"
        self.checkpoint = 0

    def launch(self, generation: str) -> None:
        for name, main in (("jobmanager", "entrypoint.StandaloneSessionClusterEntrypoint"),
                           ("taskmanager", "taskexecutor.TaskManagerRunner")):
            self.serve(f"{name}-{generation}", f"org.apache.flink.runtime.{main}", "--configDir", str(self.directory))

    def replace_processes(self) -> None:
        """The new JobManager becomes the leader once the old session expires, and recovers the job from ZooKeeper."""
        for process in self.processes:
            process.kill()
            process.wait()
        self.processes = []
        self.launch("second")

    def work(self) -> str:
        begin_ms = time.time() * 1000
        return eventually(lambda: self.checkpoint_after(begin_ms))

    def checkpoint_after(self, begin_ms: float) -> str:
        """ZooKeeper holds the checkpoint counter and the list of completed checkpoints."""
        state, latest = request(self.job)["state"], request(f"{self.job}/checkpoints")["latest"]
        completed, restored = latest["completed"], latest["restored"]
        if state != "RUNNING" or not completed or completed["trigger_timestamp"] < begin_ms:
            raise Failed(f"the job is {state} and has no new checkpoint")
        if completed["id"] <= self.checkpoint:
            raise Failed(f"checkpoint {completed['id']} follows checkpoint {self.checkpoint}")
        self.checkpoint = completed["id"]
        return f"checkpoint {self.checkpoint}" + (f"; last recovered from checkpoint {restored['id']}" if restored else "")


class Solr(Application):
    """One SolrCloud node."""

    NAME = "solr"
    ARTIFACT = "solr-core"
    DOCUMENTS = 100
    STATUS_TIMEOUT_S = 60

    def start(self) -> None:
        properties = {"solr.solr.home": self.directory, "solr.install.dir": self.directory, "solr.log.dir": self.directory,
                      "zkHost": f"{self.hosts}/solr", "createZkChroot": "true", "host": HOST, "jetty.port": self.port,
                      "solr.http1": "true", "log4j2.level": "INFO"}
        shutil.copy(self.sources / "solr.xml", self.directory)
        self.serve("solr", *(f"-D{key}={value}" for key, value in properties.items()), "Node", HOST, str(self.port))
        self.url = f"http://{HOST}:{self.port}/solr"
        self.wait_until(lambda: fetch(f"{self.url}/admin/info/health"), self.logs[0], TIMEOUT_S)
        archive = io.BytesIO()
        with zipfile.ZipFile(archive, "w") as files:
            for name in ("solrconfig.xml", "schema.xml"):
                files.write(self.sources / name, name)
        request(f"{self.url}/admin/configs?action=UPLOAD&name=documents", archive.getvalue(), "application/octet-stream")
        self.collections: list[str] = []

    def work(self) -> str:
        # Solr rejects requests while its client reconnects.
        eventually(lambda: str(request(f"{self.url}/admin/info/health")))
        name = f"collection{len(self.collections)}"
        request(f"{self.url}/admin/collections?action=CREATE&name={name}&numShards=2&collection.configName=documents")
        self.collections.append(name)
        for age, collection in enumerate(reversed(self.collections), 1):
            documents = [{"id": f"{name}-{number}"} for number in range(self.DOCUMENTS)]
            request(f"{self.url}/{collection}/update?commit=true", json.dumps(documents).encode())
            found = request(f"{self.url}/{collection}/select?q=*:*&rows=0")["response"]["numFound"]
            if found != age * self.DOCUMENTS:
                raise Failed(f"{collection} has {found} documents instead of {age * self.DOCUMENTS}")
        return f"created {name}; indexed and queried every collection"

    def expect_status(self, *colors: str) -> str:
        """Waits until the ZooKeeper status page has one of the colors. A green page must also list no errors."""
        def check() -> str:
            status = request(f"{self.url}/admin/zookeeper/status")["zkStatus"]
            summary = "; ".join([status["status"], *status.get("errors", [])])
            if status["status"] not in colors or summary.startswith("green;"):
                raise Failed(f"expected {' or '.join(colors)}, but the status is {summary}")
            return summary
        return eventually(check, self.STATUS_TIMEOUT_S)


class Kafka(Application):
    """One broker that authenticates with DIGEST-MD5 and sets ACLs on its znodes."""

    NAME = "kafka"
    ARTIFACT = "kafka_2.13"

    def start(self) -> None:
        jaas = self.directory / "jaas.conf"
        jaas.write_text("Client {\n  org.apache.zookeeper.server.auth.DigestLoginModule required\n"
                        f'  username="{SASL_USER}" password="{SASL_PASSWORD}";\n}};\n')
        self.java.append(f"-Djava.security.auth.login.config={jaas}")
        settings = {"broker.id": 1, "listeners": f"PLAINTEXT://{HOST}:{self.port}", "log.dirs": self.directory / "data",
                    "zookeeper.connect": f"{self.hosts}/kafka", "zookeeper.set.acl": "true",
                    "offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 1,
                    "group.initial.rebalance.delay.ms": 0, "log.cleaner.dedupe.buffer.size": 2 << 20}
        (self.directory / "server.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        self.serve("broker", "kafka.Kafka", "server.properties")
        self.wait_until(lambda: self.logged(r"KafkaServer id=1\] started"), self.logs[0], TIMEOUT_S)
        self.topics = 0

    def work(self) -> str:
        self.topics += 1
        return f"created topic{self.topics}; consumed " + self.run("Work", f"{HOST}:{self.port}", f"topic{self.topics}")

    def check_acls(self) -> str:
        self.run("Acls", f"{self.hosts}/kafka", SASL_USER)
        return f"only sasl:{SASL_USER} may write, and an anonymous write is rejected"
