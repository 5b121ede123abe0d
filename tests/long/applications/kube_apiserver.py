"""A kube-apiserver process, and a client for its pods."""

import http
import json
import re
import secrets
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

from lib.pyharness import machine
from lib.pyharness.cluster import Cluster
from lib.pyharness.system import HOST, REQUEST_ERRORS, Failed, System, free_ports
from long.applications.kube_release import Release

PODS_PATH = "/api/v1/namespaces/default/pods"
CONFIG_MAPS_PATH = "/api/v1/namespaces/default/configmaps"
# Together with their managed fields, these make a stored pod of about 10 KB.
VARIABLES = 58
PAGE_PODS = 500
TIMEOUT_S = 600


def pod_name(index: int) -> str:
    return f"pod-{index:08}"


def fields(message: memoryview, wanted: int) -> Iterator[memoryview]:
    """The length-delimited fields of a protobuf message that have this number."""
    position = 0

    def varint() -> int:
        nonlocal position
        value = shift = 0
        while True:
            byte = message[position]
            value, shift, position = value | (byte & 0x7F) << shift, shift + 7, position + 1
            if byte < 0x80:
                return value

    while position < len(message):
        tag, value = varint(), varint()
        if tag & 7 == 2:
            position += value
            if tag >> 3 == wanted:
                yield message[position - value:position]


def text_field(message: memoryview, number: int) -> str:
    return bytes(next(fields(message, number), b"")).decode()


class ApiServer[Store: System = Cluster](System):
    """One kube-apiserver on loopback. It compacts only if it has an interval.

    The servers of one store need different names. They share a token and a certificate, which the first to start creates.
    """

    ETCD_SCHEME = "http"

    def __init__(self, release: Release, store: Store, memory_gib: int, compaction_interval_s: int = 0,
                 name: str = "server") -> None:
        super().__init__("kube-apiserver", store.directory)
        self.release = release
        self.store = store
        # The next start uses these two.
        self.etcd_servers: System = store
        self.flags: list[str] = []
        self.memory_gib = memory_gib
        self.compaction_interval_s = compaction_interval_s
        self.log = self.directory / f"{name}.log"
        self.certificate = self.directory / "certs/apiserver.crt"
        tokens = self.directory / "tokens.csv"
        if not self.directory.exists():
            self.directory.mkdir()
            tokens.write_text(f"{secrets.token_hex()},bench,bench,system:masters\n")
            subprocess.run(["openssl", "genrsa", "-out", "accounts.key", "2048"], cwd=self.directory,
                           capture_output=True, check=True)
        self.token = tokens.read_text().split(",")[0]

    def start(self) -> None:
        port = free_ports(1)[0]
        self.endpoints = [f"{HOST}:{port}"]
        self.spawn(self.log.stem, [
            str(self.release.binary), f"--bind-address={HOST}", f"--advertise-address={HOST}", f"--secure-port={port}",
            "--etcd-servers=" + ",".join(f"{self.ETCD_SCHEME}://{endpoint}" for endpoint in self.etcd_servers.endpoints),
            f"--etcd-compaction-interval={self.compaction_interval_s}s",
            "--cert-dir=certs", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
            "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
            f"--service-account-issuer=https://{HOST}", "--service-cluster-ip-range=10.0.0.0/24",
            "--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount", *self.flags,
        ], {"GOMEMLIMIT": f"{self.memory_gib}GiB"})
        self.wait_until(self.is_ready, self.log, TIMEOUT_S)

    def is_ready(self) -> bool:
        self.check_memory()
        try:
            self.read("/readyz")
            self.read("/api/v1/namespaces/default")
            return any('resource="pods"' in labels for labels in self.initializations())
        except REQUEST_ERRORS:
            time.sleep(0.5)
            return False

    def check_memory(self) -> None:
        """Go's limit is a soft one, so the run ends before the API server exhausts the machine."""
        if self.processes[0].poll() is None and self.rss_gib_max() > 1.25 * self.memory_gib:
            raise Failed(f"the API server uses {self.rss_gib_max():.1f} GiB; raise --memory-gib or lower --pods")

    def rss_gib_max(self) -> float:
        return machine.peak_rss_bytes(self.processes[0].pid) / (1 << 30)

    def open(self, path: str, method: str = "GET", body: object = None, accept: str = "*/*", endpoint: str = "") -> Any:
        """Sends a request to this server, or to `endpoint`, such as a load balancer."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {self.token}", "accept": accept, "content-type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{endpoint or self.endpoints[0]}{path}", data, headers, method=method)
        context = ssl.create_default_context(cafile=self.certificate)
        return urllib.request.urlopen(request, timeout=TIMEOUT_S, context=context)

    def read(self, path: str, method: str = "GET", body: object = None, accept: str = "*/*", endpoint: str = "") -> bytes:
        with self.open(path, method, body, accept, endpoint) as response:
            return bytes(response.read())

    def is_expired(self, path: str, revision: int) -> bool:
        """Whether a list at exactly this revision fails with 410 Gone."""
        try:
            self.read(f"{path}?limit=1&resourceVersion={revision}&resourceVersionMatch=Exact")
        except urllib.error.HTTPError as error:
            if error.code == http.HTTPStatus.GONE:
                return True
            raise
        return False

    def initializations(self) -> dict[str, str]:
        """The number of times that each resource's watch cache was initialized by a list."""
        pattern = r"^apiserver_watch_cache_initializations_total\{(.*)\} (\S+)$"
        return dict(re.findall(pattern, self.read("/metrics").decode(), re.MULTILINE))

    def create_template(self) -> str:
        """Creates the first pod, and returns its uid."""
        variables = [{"name": f"SERVICE_{number:03}_ENDPOINT", "value": f"https://{secrets.token_hex(16)}.svc.cluster.local:8443"}
                     for number in range(VARIABLES)]
        pod = {"metadata": {"name": pod_name(0)}, "spec": {"containers": [{"name": "app", "image": "app:1", "env": variables}]}}
        return str(json.loads(self.read(PODS_PATH, "POST", pod))["metadata"]["uid"])

    def list_pods(self, revision: int | None = None) -> tuple[list[str], str]:
        """The names of all pods and the revision of the list. Protobuf keeps the cost of encoding low."""
        names = list[str]()
        start = "" if revision is None else f"&resourceVersion={revision}&resourceVersionMatch=Exact"
        while True:
            body = self.read(f"/api/v1/pods?limit={PAGE_PODS}{start}", accept="application/vnd.kubernetes.protobuf")
            # Four magic bytes precede a runtime.Unknown, whose second field is the PodList.
            page = next(fields(memoryview(body)[4:], 2))
            names += [text_field(next(fields(pod, 1)), 1) for pod in fields(page, 2)]
            metadata = next(fields(page, 1))
            if not (token := text_field(metadata, 3)):
                return names, text_field(metadata, 2)
            start = f"&continue={token}"
            self.check_memory()
