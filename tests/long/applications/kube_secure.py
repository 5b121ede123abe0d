"""Runs kube-apiserver on a cluster from `caucus init`, with a certificate from `caucus credentials`.

The API server must store objects, compact the history and keep a watch without a denied request, also while the secret is
rotated. It must then serve with the renewed certificate. The nodes run in network namespaces, which requires `ip`.
"""

import argparse
import json
import pathlib
import re

from lib.pyharness import cli
from lib.pyharness.machine import note
from lib.pyharness.site import CLIENT_PORT, Site, isolate
from lib.pyharness.system import NODES, Failed, await_condition
from long.applications import kube_release
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, ApiServer
from suites.secure_start.clients import expect
from suites.secure_start.rotation import distribute_new_cas
from suites.secure_start.steps import start_cluster

CREDENTIALS = "credentials kube --readwrite /registry/ --readwrite compact_rev_key --compact"
COMPACTION_INTERVAL_S = 2
DENIAL = re.compile(r"^.*(permission denied|user name is empty|Unauthenticated).*", re.MULTILINE)
TIMEOUT_S = 60


class SecureApiServer(ApiServer[Site]):
    ETCD_SCHEME = "https"

    def use(self, credentials: pathlib.Path) -> None:
        self.flags = [f"--etcd-cafile={credentials}/ca.crt", f"--etcd-certfile={credentials}/client.crt",
                      f"--etcd-keyfile={credentials}/client.key"]

    def create(self, name: str) -> int:
        """Creates a ConfigMap, and returns its revision."""
        return int(json.loads(self.read(CONFIG_MAPS_PATH, "POST", {"metadata": {"name": name}}))["metadata"]["resourceVersion"])

    def names(self) -> list[str]:
        return [item["metadata"]["name"] for item in json.loads(self.read(CONFIG_MAPS_PATH))["items"]]


def run(options: argparse.Namespace) -> int:
    release = kube_release.select(options)
    isolate()
    with cli.scratch(options) as directory, Site(directory, options.caucus, NODES) as site:
        start_cluster(site)
        site.endpoints = [f"{machine.address}:{CLIENT_PORT}" for machine in site.machines]
        site.caucus(f"{CREDENTIALS} --dir kube")
        server = SecureApiServer(release, site, 2, COMPACTION_INTERVAL_S)
        server.use(site.home / "kube")
        with server:
            first = server.create("first")
            with server.open(f"{CONFIG_MAPS_PATH}?watch=true&resourceVersion={first}") as watch:
                server.create("second")
                await_condition("compaction", lambda: server.is_expired(CONFIG_MAPS_PATH, first), TIMEOUT_S)
                expect("the stored ConfigMap", "default/second" in site.caucus("kv list /registry/configmaps/ -o json"), True)
                note(f"kube-apiserver {release.version} stores objects and compacts the history")
                site.caucus("secret rotate")
                distribute_new_cas(site, site.machines, [])
                server.create("third")
                events = [json.loads(watch.readline())["object"]["metadata"]["name"] for _ in range(2)]
                expect("the watch's events", events, ["second", "third"])
        site.caucus("credentials kube --dir renewed")
        server.use(site.home / "renewed")
        with server:
            site.caucus("secret finish")
            for machine in site.machines:
                site.copy("cluster.secret", machine)
            site.caucus("secret status --wait")
            server.create("fourth")
            expect("the ConfigMaps", server.names(), ["first", "fourth", "second", "third"])
        if denial := DENIAL.search(server.log.read_text()):
            raise Failed(f"the API server logs a denial: {denial[0]}")
    note("the API server has passed through a rotation without a denied request")
    return 0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    kube_release.add_arguments(parser)
