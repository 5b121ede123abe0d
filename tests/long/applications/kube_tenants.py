"""Runs two kube-apiservers as the tenants of docs/operate/sharing.md, with the commands and flags of that page.

Neither tenant may read the other, or log a recurring error. The p99 of one may rise at most threefold while the other floods;
control turns alternate with the floods. The flooding API server and its clients have idle priority, because they would
otherwise take the cores that the store and the other tenant need. The machine must be otherwise idle. At the end, the
flooding tenant is recovered, and restarts on 20 MB of objects. A run takes less than three minutes.
"""

import argparse
import base64
import collections
import functools
import http
import json
import os
import pathlib
import re
import ssl
import subprocess
import time
import urllib.error
import urllib.request

from bench.figures import figure_table
from lib.pyharness import cli, manual, programs, report
from lib.pyharness.cluster import ALL_ROLES, Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import Failed, await_condition
from long.applications import kube_flood, kube_release
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, ApiServer
from long.applications.kube_flood import ALLOWANCE, GUIDE

EVENTS_PATH = "/api/v1/namespaces/default/events"
EXPECTED_METRICS = {
    "result of Status": r"apiserver_storage_size_bytes\S* [1-9]",
    "progress notification": r'apiserver_watch_cache_consistent_read_total\{fallback="false",\S*resource="pods",success="true"'}
# The source location of a warning or an error of the API server, or of its etcd client.
LOGGED_PROBLEM = re.compile(r'^[WEF]\d{4} \S+ +\d+ (\S+)\]|^\{"level":"(?:warn|error)".*?"caller":"([^"]+)"')
# Each new etcd client cancels its own first connection, with etcd too (kubernetes/kubernetes#134080).
CANCELED_DIAL = re.compile(r"createTransport failed to connect .*(operation was|context) canceled")


class SharedCluster(Cluster):
    """A cluster that requires client certificates. `home` has the CA, and the certificates of the users."""

    def __init__(self, home: pathlib.Path, binary: pathlib.Path, nodes: int) -> None:
        settings = [f"tls.cert={home}/node.crt", f"tls.key={home}/node.key", f"tls.client_ca={home}/ca.crt",
                    "history.keep_seconds=30", "cluster.groups=3"]
        super().__init__("store", home, binary, settings, [ALL_ROLES] * nodes)
        self.home = home
        (home / "caucus").symlink_to(binary)
        subprocess.run([binary, "cert", "--dir", home, "--client", "root"], capture_output=True, check=True)

    def environment(self) -> dict[str, str]:
        return {"PATH": f"{self.home}:{os.environ['PATH']}", "CAUCUS_CONTEXTS_FILE": f"{self.home}/contexts.toml",
                "CAUCUS_ENDPOINTS": ",".join(f"https://{endpoint}" for endpoint in self.endpoints),
                "CAUCUS_CACERT": "ca.crt", "CAUCUS_CERT": "client.crt", "CAUCUS_KEY": "client.key"}

    def await_ready(self, node: int, endpoint: str) -> None:
        command = [str(self.binary), "ready", "--endpoints", f"https://{endpoint}"]
        self.wait_until(lambda: not subprocess.run(command, cwd=self.home, env=self.environment(), capture_output=True,
                                                   check=False).returncode, self.directory / f"n{node}.log")

    def run_as_root(self, script: str) -> None:
        programs.run(["bash", "-euo", "pipefail", "-c", script], self.home, self.environment())

    def may_read(self, user: str, prefix: str) -> bool:
        """Whether a range and a watch are permitted. Both must agree."""
        context = ssl.create_default_context(cafile=self.home / "ca.crt")
        context.load_cert_chain(self.home / f"{user}.crt", self.home / f"{user}.key")
        start, end = (base64.b64encode(key.encode()).decode() for key in (prefix, prefix[:-1] + "0"))
        span, verdicts = {"key": start, "range_end": end}, set()
        for path, body in (("kv/range", span), ("watch", {"create_request": span})):
            try:
                with urllib.request.urlopen(f"https://{self.endpoints[0]}/v3/{path}", json.dumps(body).encode(), 30,
                                            context=context) as response:
                    verdicts.add(b"permission denied" not in response.readline())
            except urllib.error.HTTPError as error:
                if error.code != http.HTTPStatus.FORBIDDEN:
                    raise
                verdicts.add(False)
        if len(verdicts) > 1:
            raise Failed(f"a range and a watch of {user} on {prefix} have different permissions")
        return verdicts.pop()


class Tenant(ApiServer):
    """The API server of a tenant that the guide's commands have added."""

    ETCD_SCHEME = "https"

    def __init__(self, release: kube_release.Release, store: SharedCluster, user: str) -> None:
        super().__init__(release, store, 2, name=user)
        self.user = user
        self.startup_log_bytes = 0
        store.run_as_root(manual.block(GUIDE, "Adding a tenant").replace("blue", user))
        flags = manual.block(GUIDE, "Adding a tenant", "text").replace("blue", user).split()
        self.flags = [*(flag.replace("file=", f"file={store.home}/") for flag in flags), f"--etcd-cafile={store.home}/ca.crt",
                      "--event-ttl=5s", "--etcd-count-metric-poll-period=10s", "--etcd-db-metric-poll-interval=5s"]

    def start(self) -> None:
        super().start()
        self.startup_log_bytes = self.log.stat().st_size

    def names(self, path: str) -> list[str]:
        """A consistent list, for which a watch cache requests a progress notification."""
        accept = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
        return [item["metadata"]["name"] for item in json.loads(self.read(path, accept=accept))["items"] or []]

    def has_loaded(self, path: str) -> bool:
        """Whether a watch cache is initialized. An API server is ready before that, and refuses the lists meanwhile."""
        try:
            self.names(path)
        except urllib.error.HTTPError as error:
            if b"storage is (re)initializing" not in error.read():
                raise
            return False
        return True

    def check_health(self) -> None:
        self.read("/livez")
        self.read("/readyz")
        self.names("/api/v1/pods")
        metrics = self.read("/metrics").decode()
        for what, pattern in EXPECTED_METRICS.items():
            if not re.search(pattern, metrics):
                raise Failed(f"the metrics of {self.user} show no {what}")

    def check_log(self) -> None:
        """No denial may appear, and no statement may log two warnings or errors after the startup."""
        log, problems = self.log.read_bytes(), collections.defaultdict(list)
        if denial := re.search(rb"^.*etcdserver: permission denied.*", log, re.MULTILINE):
            raise Failed(f"{self.user} logs a denial: {denial[0].decode()}")
        for line in log[self.startup_log_bytes:].decode(errors="replace").splitlines():
            if (found := LOGGED_PROBLEM.match(line)) and not CANCELED_DIAL.search(line):
                problems[found.groups()].append(line)
        if recurring := [f"{len(lines)} times: {lines[-1]}" for lines in problems.values() if len(lines) > 1]:
            raise Failed(f"{self.user} logs recurring errors:\n" + "\n".join(recurring))


def check_isolation(store: SharedCluster, tenants: tuple[Tenant, Tenant]) -> None:
    for tenant in tenants:
        named = {"metadata": {"name": tenant.user}}
        tenant.read(CONFIG_MAPS_PATH, "POST", named)
        tenant.read(EVENTS_PATH, "POST", {**named, "involvedObject": {"namespace": "default"}})
    for tenant in tenants:
        if (names := tenant.names(CONFIG_MAPS_PATH)) != [tenant.user]:
            raise Failed(f"{tenant.user} lists the ConfigMaps {names}")
        prefixes = ["/", *(f"/{owner.user}/" for owner in tenants)]
        if (readable := [prefix for prefix in prefixes if store.may_read(tenant.user, prefix)]) != [f"/{tenant.user}/"]:
            raise Failed(f"{tenant.user} may read {readable}")
        tenant.check_health()


def check_recovery(store: SharedCluster, tenant: Tenant, other: Tenant) -> None:
    names, second = tenant.names(CONFIG_MAPS_PATH), time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    time.sleep(1.5)
    for each in (tenant, other):
        each.read(f"{CONFIG_MAPS_PATH}/{each.user}", "DELETE")
    tenant.check_log()
    tenant.end(tenant.processes[0])
    undo = manual.block(GUIDE, "Recovering a tenant").replace("blue", tenant.user)
    store.run_as_root(re.sub(r"(?<=--to-time )\S+", second, undo))
    begin = time.monotonic()
    tenant.start()
    for path in (CONFIG_MAPS_PATH, "/api/v1/pods"):
        await_condition(f"watch cache of {path}", functools.partial(tenant.has_loaded, path), 30)
    if tenant.names(CONFIG_MAPS_PATH) != names or other.user in other.names(CONFIG_MAPS_PATH):
        raise Failed(f"the undo did not restore exactly the ConfigMaps of {tenant.user}")
    note(f"{tenant.user} is recovered, and has restarted in {time.monotonic() - begin:.0f} s")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    kube_release.add_arguments(parser)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1, help="each node grants a whole allowance [1]")
    parser.add_argument("--unlimited", action="store_true", help="remove the limits, to show their effect")


def run(options: argparse.Namespace) -> int:
    release = kube_release.select(options)
    with cli.scratch(options) as directory, SharedCluster(directory, options.caucus, options.nodes) as store:
        store.run_as_root("caucus user set root --roles root; caucus auth enable")
        prepare = manual.block(GUIDE, "Preparing the cluster")
        store.run_as_root(re.sub(rf"--({'|'.join(ALLOWANCE)}) \d+", "", prepare) if options.unlimited else prepare)
        tenants = quiet, noisy = Tenant(release, store, "blue"), Tenant(release, store, "green")
        # Without a watch cache, the flood's listings reach the store.
        noisy.flags.append("--watch-cache-sizes=configmaps#0")
        with quiet, noisy:
            check_isolation(store, tenants)
            note("neither tenant can read the other")
            caches = quiet.initializations()
            kube_flood.populate(quiet, noisy)
            figures = kube_flood.compare(quiet, noisy)
            print(report.plain(figure_table(figures, "with the flood", "control")))
            print("The flooding API server and its clients had idle priority.", flush=True)
            await_condition("expiry of the events", lambda: all(it.user not in it.names(EVENTS_PATH) for it in tenants), 10)
            noisy.flags.pop()
            check_recovery(store, noisy, quiet)
            for tenant in tenants:
                tenant.check_health()
                tenant.check_log()
            if quiet.initializations() != caches:
                raise Failed(f"{quiet.user} has rebuilt a watch cache")
            note("neither tenant logs recurring errors")
    return int(any(figure.is_unmet() for figure in figures))
