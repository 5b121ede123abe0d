"""Moves a running Kubernetes control plane from etcd to Caucus, as the migration guide describes.

migration  Two API servers and a controller manager run on etcd, behind a load balancer and under load. Caucus follows etcd,
           the API servers move one at a time, Caucus is promoted, and etcd stops. No acknowledged write may be lost, every
           write must succeed within ten seconds of retries, each watch must deliver every write once and in order, and the
           controller manager must keep its lease and scale a ReplicaSet after each step.
events     An API server on etcd stores only its events in Caucus.
kubeadm    kubeadm validates the manual's configuration for an external etcd.
"""

import argparse
import base64
import contextlib
import json
import pathlib
import re
import subprocess
import urllib.request

from bench import binaries
from bench.competitors import Etcd
from lib.pyharness import cli, programs
from lib.pyharness.cluster import REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import Failed, System, await_condition
from long.applications import kube_release
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, PODS_PATH, ApiServer
from long.applications.kube_control_plane import ControllerManager, LoadBalancer, RetryingClients
from long.applications.kube_release import Release

MEMORY_GIB = 2
COMPACTION_INTERVAL_S = 10
REPLICA_SETS_PATH = "/apis/apps/v1/namespaces/default/replicasets"
# Without these flags, open watches delay a shutdown by a minute.
PROMPT_SHUTDOWN = ["--shutdown-send-retry-after=true", "--shutdown-watch-termination-grace-period=1s"]
# The number of writes that must follow each step.
STEP_WRITES = 60


class ControlPlane:
    """The running components, and the checks that follow each step."""

    def __init__(self, stack: contextlib.ExitStack, release: Release, store: Cluster, etcd: System) -> None:
        manager = kube_release.companion(release, "kube-controller-manager")
        self.servers = [ApiServer(release, store, MEMORY_GIB, COMPACTION_INTERVAL_S, name) for name in ("first", "second")]
        for server in self.servers:
            server.etcd_servers, server.flags = etcd, PROMPT_SHUTDOWN
            stack.enter_context(server)
        self.balancer = stack.enter_context(LoadBalancer([server.endpoints[0] for server in self.servers]))
        self.manager = stack.enter_context(ControllerManager(manager, self.servers[0], self.balancer.endpoint))
        self.term = self.manager.term()
        self.clients = stack.enter_context(contextlib.closing(RetryingClients(self.servers[0], self.balancer.endpoint)))
        self.replicas = 0
        labels = {"app": "web"}
        template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}}
        spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
        self.servers[0].read(REPLICA_SETS_PATH, "POST", {"metadata": {"name": "web"}, "spec": spec})

    def move(self, server: ApiServer, store: System) -> None:
        """Restarts an API server on a store, while the other one serves all clients."""
        self.balancer.backends = [other.endpoints[0] for other in self.servers if other is not server]
        server.stop()
        server.etcd_servers = store
        server.start()
        self.balancer.backends = [other.endpoints[0] for other in self.servers]

    def check(self, step: str) -> None:
        renewed, writes = self.manager.lease()["renewTime"], len(self.clients.written)
        self.replicas += 1
        self.servers[0].read(f"{REPLICA_SETS_PATH}/web", "PATCH", {"spec": {"replicas": self.replicas}})
        await_condition("new pod", lambda: len(json.loads(self.servers[1].read(PODS_PATH))["items"]) == self.replicas, 60)
        await_condition("renewal of the leader's lease", lambda: self.manager.lease()["renewTime"] != renewed, 60)
        self.clients.await_events(writes + STEP_WRITES)
        if (term := self.manager.term()) != self.term:
            raise Failed(f"the controller manager's leadership changed from {self.term} to {term}")
        note(f"{step}: {len(self.clients.written)} writes, {self.clients.retries} retries, "
             f"the slowest write took {self.clients.slowest_write_s:.2f} s")


def stored(system: System, prefix: str) -> list[tuple[int, str]]:
    """The revision and the name of each object below a prefix, read from the store itself."""
    key, end = (base64.b64encode(text.encode()).decode() for text in (f"{prefix}/", f"{prefix}0"))
    body = json.dumps({"key": key, "range_end": end, "keys_only": True}).encode()
    with urllib.request.urlopen(f"http://{system.endpoints[0]}/v3/kv/range", body, REQUEST_TIMEOUT_S) as response:
        found = json.load(response).get("kvs", [])
    return sorted((int(kv["mod_revision"]), base64.b64decode(kv["key"]).decode().rsplit("/", 1)[1]) for kv in found)


def new_etcd(options: argparse.Namespace, directory: pathlib.Path) -> Etcd:
    return Etcd("etcd", directory, options.etcd or binaries.etcd())


def migration(options: argparse.Namespace, release: Release, directory: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        etcd = stack.enter_context(new_etcd(options, directory))
        store = stack.enter_context(Cluster("caucus", directory, options.caucus))
        plane = ControlPlane(stack, release, store, etcd)
        plane.check("on etcd")
        store.command("follow", "etcd", "--from", ",".join(f"http://{endpoint}" for endpoint in etcd.endpoints), "--wait")
        for number, server in enumerate(plane.servers, 1):
            plane.move(server, store)
            plane.check(f"API server {number} has moved")
        store.command("follow", "verify")
        await_condition("status without blockers", lambda: not store.request("/v1/follow").get("blockers"), 60)
        caches = [server.initializations() for server in plane.servers]
        store.command("follow", "promote", "--yes")
        plane.check("promoted")
        etcd.stop()
        plane.check("etcd has stopped")
        written = plane.clients.finish()
        if caches != [server.initializations() for server in plane.servers]:
            raise Failed("an API server has rebuilt a watch cache since the promotion")
        listed = json.loads(plane.servers[1].read(CONFIG_MAPS_PATH))["items"]
        cached = sorted((int(item["metadata"]["resourceVersion"]), item["metadata"]["name"]) for item in listed)
        for where, found in (("Caucus", stored(store, "/registry/configmaps/default")), ("a list", cached)):
            if found != written:
                raise Failed(f"{where} differs from the acknowledged writes in {sorted(set(found) ^ set(written))[:5]}")


def events(options: argparse.Namespace, release: Release, directory: pathlib.Path) -> None:
    guide = (programs.ROOT / "docs/start/migrate-from-etcd.md").read_text()
    if not (flag := re.search(r"--etcd-servers-overrides='(.+?)'", guide)):
        raise Failed("the migration guide has no --etcd-servers-overrides")
    with new_etcd(options, directory) as etcd, Cluster("caucus", directory, options.caucus) as store:
        override = re.sub(r"https://10\.0\.0\.(\d):7400", lambda found: f"http://{store.endpoints[int(found[1]) - 1]}", flag[1])
        server = ApiServer(release, store, MEMORY_GIB)
        server.etcd_servers, server.flags = etcd, [f"--etcd-servers-overrides={override}"]
        with server:
            subject = {"kind": "ConfigMap", "namespace": "default", "name": "trial"}
            server.read(CONFIG_MAPS_PATH, "POST", {"metadata": {"name": "trial"}})
            server.read("/api/v1/namespaces/default/events", "POST", {"metadata": {"name": "trial"}, "involvedObject": subject})
        for resource, home in (("events", store), ("configmaps", etcd)):
            for system in (store, etcd):
                names = [name for _, name in stored(system, f"/registry/{resource}/default")]
                if ("trial" in names) != (system is home):
                    raise Failed(f"{resource} belong in {home.name}, and {system.name} has {names}")


def kubeadm(_options: argparse.Namespace, release: Release, directory: pathlib.Path) -> None:
    page = (programs.ROOT / "docs/use/kubernetes.md").read_text()
    # Without a version, kubeadm would look up the newest one on the internet.
    configuration = page.split("```yaml\n")[1].split("```")[0] + f"kubernetesVersion: {release.version}\n"
    file = directory / "kubeadm.yaml"
    file.write_text(configuration)
    subprocess.run([kube_release.companion(release, "kubeadm"), "config", "validate", "--config", file], check=True)


PARTS = {"migration": migration, "events": events, "kubeadm": kubeadm}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    kube_release.add_arguments(parser)
    cli.add_selection(parser, "--parts", PARTS, ["migration", "events"])
    parser.add_argument("--etcd", type=cli.executable, metavar="PATH", help="the etcd binary [the newest, built from Go]")


def run(options: argparse.Namespace) -> int:
    release = kube_release.select(options)
    for part in options.parts:
        with cli.scratch(options) as directory:
            PARTS[part](options, release, directory)
        note(f"passed: {part}")
    print(f"All checks passed with Kubernetes {release.version}.")
    return 0
