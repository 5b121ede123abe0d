"""A stand-in for the kubelet, cluster DNS and cert-manager, which runs the pods of a real API server as local processes.

Each pod has its own network namespace. Each container has its own mount namespace, with the pod's volumes at their real paths
and a hosts file as its only resolver. Commands, settings, probes and hooks are the pod's own.
"""

import base64
import os
import pathlib
import re
import shlex
import signal
import subprocess
import threading
import time
import traceback
from typing import Any, Self

from lib.pyharness.exits import UnexpectedExit, keep_log
from lib.pyharness.system import REQUEST_ERRORS, Failed, fetch
from suites.helm.control_plane import ControlPlane
from suites.helm.network import GATEWAYS, Sandbox

# The image of the previous release. Its version cannot serve as the tag, because the chart keeps it until the next release.
PREVIOUS_TAG = "previous"
POLL_S = 0.3
RESTART_PAUSE_S = 2
HOSTS_BYTES = 1 << 14
SERVICE_ACCOUNT = "/run/secrets/kubernetes.io/serviceaccount"
# A scale-down removes nodes before their pods stop, and pods that have lost all volumes refuse to create a cluster.
REFUSED = re.compile(rb"^error: .*(was removed from the cluster|the permission to create a cluster has expired)", re.MULTILINE)


def expand(text: str, variables: dict[str, str]) -> str:
    """Kubernetes' expansion of `$(NAME)` and `$$`."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda found: "$" if found[0] == "$$" else variables.get(found[1], found[0]), text)


class NodeProcess:
    """One start of a server container."""

    def __init__(self, pod: Pod) -> None:
        self.log = pod.log
        self.log_offset = pod.log.stat().st_size if pod.log.exists() else 0
        self.process = pod.spawn(pod.container)
        self.expected: set[int | None] = {None}

    def has_failed(self) -> bool:
        status = self.process.poll()
        return status not in self.expected and not (status == 2 and REFUSED.search(self.log.read_bytes(), self.log_offset))


class Pod:
    """The life cycle of one pod, in a thread of its own."""

    def __init__(self, kubelet: Kubelet, manifest: Any) -> None:
        self.kubelet = kubelet
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        self.name: str = self.metadata["name"]
        self.path = f"/api/v1/namespaces/{kubelet.namespace}/pods/{self.name}"
        self.sandbox = Sandbox(kubelet.families)
        kubelet.processes.append(self.sandbox.process)
        self.address = self.sandbox.addresses[0]
        self.log = kubelet.directory / f"{self.name}.log"
        self.container = self.spec["containers"][0]
        self.volumes: dict[str, pathlib.Path] = {}
        self.process: subprocess.Popen[bytes] | None = None
        self.is_ready = False
        self.deadline: float | None = None
        self.thread = threading.Thread(target=self.run, daemon=True)

    def volume(self, volume: Any) -> pathlib.Path:
        """Returns the directory of a volume. A claim's directory lasts as long as the claim."""
        if claim := volume.get("persistentVolumeClaim"):
            path = self.kubelet.directory / self.kubelet.get("persistentvolumeclaims", claim["claimName"])["metadata"]["uid"]
            path.mkdir(exist_ok=True)
            return pathlib.Path(path)
        if secret := volume.get("secret"):
            is_absent = secret.get("optional") and not self.kubelet.exists("secrets", secret["secretName"])
            data = {} if is_absent else self.kubelet.get("secrets", secret["secretName"])["data"]
            files = {name: base64.b64decode(value) for name, value in data.items()}
        else:
            data = self.kubelet.get("configmaps", volume["configMap"]["name"])["data"]
            files = {name: value.encode() for name, value in data.items()}
        path = self.kubelet.directory / f"{self.metadata['uid']}-{volume['name']}"
        path.mkdir(exist_ok=True)
        for name, value in files.items():
            (path / name).write_bytes(value)
        return path

    def service_account(self) -> pathlib.Path:
        """Returns the directory with a token of the pod's ServiceAccount, which has only the permissions of its roles."""
        api, namespace = self.kubelet.api, self.kubelet.namespace
        account = f"/api/v1/namespaces/{namespace}/serviceaccounts/{self.spec['serviceAccountName']}"
        files = {"token": api.request(f"{account}/token", "POST", {"spec": {}})["status"]["token"], "namespace": namespace,
                 "ca.crt": (api.directory / "certs/ca.crt").read_text()}
        path = self.kubelet.directory / f"{self.metadata['uid']}-account"
        path.mkdir(exist_ok=True)
        for name, value in files.items():
            (path / name).write_text(value)
        return path

    def environment(self, container: Any) -> dict[str, str]:
        image = "previous" if container["image"].endswith(f":{PREVIOUS_TAG}") else "current"
        variables = {"PATH": str(self.kubelet.directory / image), "KUBERNETES_SERVICE_HOST": GATEWAYS[self.kubelet.families[0]],
                     "KUBERNETES_SERVICE_PORT": self.kubelet.api.url.rsplit(":", 1)[1]}
        for variable in container["env"]:
            source = variable.get("valueFrom", {})
            if "resourceFieldRef" in source:
                value = str(int(container["resources"]["requests"]["memory"].removesuffix("Mi")) << 20)
            elif key := source.get("configMapKeyRef"):
                if key.get("optional") and not self.kubelet.exists("configmaps", key["name"]):
                    continue
                value = self.kubelet.get("configmaps", key["name"])["data"][key["key"]]
            elif label := re.fullmatch(r"metadata\.labels\['(.*)'\]", source.get("fieldRef", {}).get("fieldPath", "")):
                zone = {"topology.kubernetes.io/zone": f"zone-{int(self.name.rsplit('-', 1)[1]) % 3}"}
                value = (zone | self.metadata["labels"]).get(label[1], "")
            elif source:
                value = self.metadata[source["fieldRef"]["fieldPath"].removeprefix("metadata.")]
            else:
                value = expand(variable.get("value", ""), variables)
            variables[variable["name"]] = value
        return variables

    def spawn(self, container: Any, command: list[str] | None = None, output: int | None = None) -> subprocess.Popen[bytes]:
        """Starts a container, or another command in it."""
        variables = self.environment(container)
        words = container.get("command", ["caucus"]) + container.get("args", [])
        command = command or [expand(word, variables) for word in words]
        steps = [["mount", "-n", "--bind", str(self.kubelet.directory / name), f"/etc/{name}"]
                 for name in ("hosts", "nsswitch.conf")]
        steps += [["mount", "-n", "-t", "tmpfs", "tmpfs", path] for path in ("/run", "/var/lib")]
        mounts = [(self.volumes[mount["name"]], mount["mountPath"], mount.get("readOnly"))
                  for mount in container.get("volumeMounts", [])]
        if self.spec["automountServiceAccountToken"]:
            mounts.append((self.service_account(), SERVICE_ACCOUNT, True))
        for source, path, is_read_only in mounts:
            steps += [["mkdir", "-p", path], ["mount", "-n", "--bind", "-o", "ro" if is_read_only else "rw", str(source), path]]
        script = " && ".join([*map(shlex.join, steps), 'exec env -i "$@"'])
        assignments = [f"{name}={value}" for name, value in variables.items()]
        with self.log.open("ab") as log, self.kubelet.lock:
            if self.kubelet.stopping.is_set():
                raise SystemExit
            process = subprocess.Popen(
                [*self.sandbox.enter, "unshare", "--mount", "sh", "-c", script, "sh", *assignments, *command],
                stdin=subprocess.DEVNULL, stdout=output or log, stderr=output or log, start_new_session=True)
            self.kubelet.processes.append(process)
        return process

    def execute(self, *command: str) -> str:
        """The equivalent of `kubectl exec`."""
        process = self.spawn(self.container, list(command), subprocess.PIPE)
        output, errors = process.communicate(timeout=180)
        if process.returncode:
            raise Failed(f"`{shlex.join(command)}` failed in {self.name}: {(output + errors).decode()}")
        return output.decode()

    def probe(self, kind: str) -> bool:
        request = self.container[kind]["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"])
        host = f"[{self.address}]" if ":" in self.address else self.address
        return bool(fetch(f"http://{host}:{port}{request['path']}"))

    def report(self, phase: str, is_ready: bool = False) -> None:
        self.is_ready = is_ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        self.kubelet.api.request(f"{self.path}/status", "PATCH", {"status": {"phase": phase, "conditions": [condition]}})

    def run(self) -> None:
        try:
            if self.initialize():
                if self.spec["restartPolicy"] == "Never":
                    self.report("Failed" if self.spawn(self.container).wait() else "Succeeded")
                else:
                    self.serve()
            while self.deadline is None:
                self.kubelet.pause(POLL_S)
            self.kubelet.api.request(self.path, "DELETE", {"gracePeriodSeconds": 0}, may_be_absent=True)
        except Exception:  # noqa: BLE001 - the test reports the error
            self.kubelet.errors.append(f"{self.name}: {traceback.format_exc()}")

    def initialize(self) -> bool:
        """Waits for the volumes and runs the init containers. Returns false if the pod was deleted first."""
        while self.deadline is None:
            try:
                self.volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
            except REQUEST_ERRORS:
                self.kubelet.pause(POLL_S)
                continue
            for container in self.spec.get("initContainers", []):
                if self.spawn(container).wait():
                    raise Failed(f"the init container {container['name']} failed")
            return True
        return False

    def serve(self) -> None:
        while self.deadline is None:
            if self.process is None or self.process.poll() is not None:
                self.report("Running")
                if self.process is not None:
                    self.kubelet.pause(RESTART_PAUSE_S)
                if self.name in self.kubelet.down:
                    self.kubelet.pause(POLL_S)
                    continue
                node = NodeProcess(self)
                self.kubelet.nodes[node.process] = node
                self.process = node.process
            if (is_ready := self.probe("readinessProbe")) != self.is_ready:
                self.report("Running", is_ready)
            self.kubelet.pause(POLL_S)
        self.is_ready = False
        if self.process and self.process.poll() is None:
            if self.spawn(self.container, self.container["lifecycle"]["preStop"]["exec"]["command"]).wait(self.grace_s()):
                raise Failed("the preStop hook failed")
            self.send_signal(signal.SIGTERM)
            self.process.wait(self.grace_s())

    def send_signal(self, sign: signal.Signals) -> None:
        """Ends the node, whose exit is then expected."""
        assert self.process
        if self.process.poll() is None:
            self.kubelet.nodes[self.process].expected |= {0, -sign}
            self.process.send_signal(sign)

    def grace_s(self) -> float:
        return max(0, (self.deadline or 0) - time.monotonic())


class Kubelet:
    """Runs all pods of one namespace. Every process has exited when the context ends."""

    def __init__(self, api: ControlPlane, namespace: str, directory: pathlib.Path, caucus: pathlib.Path,
                 previous_caucus: pathlib.Path | None, families: list[str]) -> None:
        self.api, self.namespace, self.directory, self.caucus = api, namespace, directory, caucus
        self.families = families
        self.pods: dict[str, Pod] = {}
        # The pods whose containers do not restart, as on a failed machine.
        self.down: set[str] = set()
        self.errors: list[str] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self.nodes: dict[subprocess.Popen[bytes], NodeProcess] = {}
        self.lock = threading.Lock()
        self.stopping = threading.Event()
        for image, binary in (("current", caucus), ("previous", previous_caucus or caucus)):
            (directory / image).mkdir(parents=True)
            (directory / image / "caucus").symlink_to(binary)
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        (directory / "hosts").touch()

    def __enter__(self) -> Self:
        self.api.request("/api/v1/namespaces", "POST", {"metadata": {"name": self.namespace}})
        threading.Thread(target=self.run, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        with self.lock:
            self.stopping.set()
        failed = [node for node in list(self.nodes.values()) if node.has_failed()]
        for process in self.processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        if failed:
            raise UnexpectedExit("\n".join(keep_log(node.process, node.log) for node in failed))

    def pause(self, seconds: float) -> None:
        """Sleeps, or ends the calling thread if the kubelet stops."""
        if self.stopping.wait(seconds):
            raise SystemExit

    def get(self, kind: str, name: str = "") -> Any:
        return self.api.request(f"/api/v1/namespaces/{self.namespace}/{kind}/{name}")

    def exists(self, kind: str, name: str) -> bool:
        return self.api.request(f"/api/v1/namespaces/{self.namespace}/{kind}/{name}", may_be_absent=True) is not None

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        secret = {"metadata": {"name": name}, "stringData": data}
        self.api.request(f"/api/v1/namespaces/{self.namespace}/secrets", "POST", secret)

    def issue(self, secret: str, hosts: list[str]) -> None:
        """Creates a TLS secret from a CA of its own."""
        directory = self.directory / secret
        subprocess.run([self.caucus, "cert", "--dir", directory, "--host", ",".join(hosts)], capture_output=True, check=True)
        files = {"tls.crt": "node.crt", "tls.key": "node.key", "ca.crt": "ca.crt"}
        self.create_secret(secret, {key: (directory / name).read_text() for key, name in files.items()})

    def run(self) -> None:
        try:
            while True:
                self.synchronize()
                self.pause(POLL_S)
        except Exception:  # noqa: BLE001 - the test reports the error
            self.errors.append(traceback.format_exc())

    def synchronize(self) -> None:
        for certificate in self.api.request(f"/apis/cert-manager.io/v1/namespaces/{self.namespace}/certificates")["items"]:
            spec = certificate["spec"]
            if not (self.directory / spec["secretName"]).exists():
                self.issue(spec["secretName"], [spec["commonName"], *spec["dnsNames"]])
        pods, new = {}, []
        for manifest in self.get("pods")["items"]:
            metadata = manifest["metadata"]
            pod = self.pods.get(metadata["name"])
            if pod is None or pod.metadata["uid"] != metadata["uid"]:
                pod = Pod(self, manifest)
                # Only a pod that is bound to a machine gets a grace period.
                self.api.request(f"{pod.path}/binding", "POST", {"metadata": {"name": pod.name}, "target": {"name": "local"}})
                new.append(pod)
            if "deletionTimestamp" in metadata and pod.deadline is None:
                pod.deadline = time.monotonic() + metadata["deletionGracePeriodSeconds"]
            pods[pod.name] = pod
        self.pods = pods
        self.publish_names()
        for pod in new:
            pod.thread.start()

    def publish_names(self) -> None:
        services = {service["metadata"]["name"] for service in self.get("services")["items"]}
        lines = ["127.0.0.1 localhost kubernetes.default.svc"]
        for pod in self.pods.values():
            if (service := pod.spec.get("subdomain")) in services:
                names = f"{pod.name}.{service} {pod.name}.{service}.{self.namespace}.svc"
                lines += [f"{address} {names}" for address in pod.sandbox.addresses]
        # The containers have mounted this inode, so one write of a fixed size replaces its content.
        with (self.directory / "hosts").open("r+b", buffering=0) as hosts:
            hosts.write("\n".join(lines).encode().ljust(HOSTS_BYTES, b"\n"))
