"""A Kubernetes control plane in the test's network: a real API server, stored in Caucus, and the real controllers."""

import json
import pathlib
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request
from typing import Any

from lib.pyharness.cluster import Cluster
from lib.pyharness.system import HOST, REQUEST_ERRORS, System, free_ports
from suites.helm.network import GATEWAYS

CONTROLLERS = "statefulset,job,garbagecollector,disruption,pvc-protection"
CUSTOM_RESOURCES = (("cert-manager.io", "Certificate"), ("monitoring.coreos.com", "ServiceMonitor"),
                    ("monitoring.coreos.com", "PrometheusRule"))


class ControlPlane(System):
    """`definitions` are the files of real CustomResourceDefinitions. Without them, custom resources have no schema."""

    def __init__(self, directory: pathlib.Path, store: Cluster, binaries: pathlib.Path,
                 definitions: list[pathlib.Path]) -> None:
        super().__init__("control-plane", directory)
        self.store, self.binaries, self.definitions = store, binaries, definitions
        self.token = secrets.token_hex()
        self.kubeconfig = self.directory / "kubeconfig"
        self.url = f"https://{HOST}:{free_ports(1)[0]}"
        self.context: ssl.SSLContext | None = None

    def start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        for command in ([str(self.store.binary), "cert", "--dir", "certs", "--host", ",".join([HOST, *GATEWAYS.values()])],
                        ["openssl", "genrsa", "-out", "accounts.key", "2048"]):
            subprocess.run(command, cwd=self.directory, capture_output=True, check=True)
        self.context = ssl.create_default_context(cafile=self.directory / "certs/ca.crt")
        (self.directory / "tokens.csv").write_text(f"{self.token},test,test,system:masters\n")
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": "certs/ca.crt"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
        log = self.spawn("kube-apiserver", [
            str(self.binaries / "kube-apiserver"), "--bind-address=::", f"--advertise-address={HOST}",
            f"--secure-port={self.url.rsplit(':', 1)[1]}", f"--etcd-servers=http://{self.store.endpoints[0]}",
            "--tls-cert-file=certs/node.crt", "--tls-private-key-file=certs/node.key", "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC", "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key", f"--service-account-issuer=https://{HOST}",
            "--service-cluster-ip-range=10.0.0.0/24,fd00:1::/112", "--endpoint-reconciler-type=none",
            "--disable-admission-plugins=ServiceAccount"])
        self.wait_until(lambda: self.responds("/api/v1/namespaces/default"), log)
        self.define_resources(log)
        self.spawn("kube-controller-manager", [
            str(self.binaries / "kube-controller-manager"), "--kubeconfig=kubeconfig", f"--controllers={CONTROLLERS}",
            "--leader-elect=false", "--secure-port=0"])

    def define_resources(self, log: pathlib.Path) -> None:
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        for file in self.definitions:
            self.request(path, "POST", file.read_bytes())
        for group, kind in CUSTOM_RESOURCES:
            plural = f"{kind.lower()}s"
            if not self.responds(f"{path}/{plural}.{group}"):
                schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
                self.request(path, "POST", {"metadata": {"name": f"{plural}.{group}"}, "spec": {
                    "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                    "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]}})
        paths = [f"/apis/{group}/v1/{kind.lower()}s" for group, kind in CUSTOM_RESOURCES]
        self.wait_until(lambda: all(map(self.responds, paths)), log)

    def responds(self, path: str) -> bool:
        try:
            return self.request(path) is not None
        except REQUEST_ERRORS:
            return False

    def request(self, path: str, method: str = "GET", body: object = None, may_be_absent: bool = False) -> Any:
        """Sends bytes as YAML, and any other body as JSON."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/yaml" if data is body else kind}
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60, context=self.context) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if may_be_absent and error.code == 404:
                return None
            raise
