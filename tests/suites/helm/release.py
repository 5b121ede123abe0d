"""A release of the Helm chart under a write load, and the assertions about its cluster."""

import base64
import http.client
import json
import os
import pathlib
import shutil
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any

from lib.pyharness import programs
from lib.pyharness.machine import note
from lib.pyharness.system import REQUEST_ERRORS, Failed
from suites.helm.kubelet import Kubelet, Pod

CHART = programs.ROOT / "deploy/helm/caucus"
TIMEOUT_S = 240
WRITE_PAUSE_S = 0.05
# An election takes about a second.
WRITE_S_MAX = 4


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failed(message)


class Release:
    """The release `caucus` in the kubelet's namespace."""

    def __init__(self, kubelet: Kubelet, helm: str, kubectl: str) -> None:
        self.kubelet = kubelet
        self.programs = {"helm": helm, "kubectl": kubectl}
        # The password of root, if authentication is enabled.
        self.password: str | None = None
        # The directory with the files of `caucus credentials`, if the writer uses a certificate from the cluster secret.
        self.credentials: pathlib.Path | None = None
        self.acknowledged: list[str] = []
        self.failed_writes: list[str] = []
        self.slowest_write_s = 0.0
        self.stopping = threading.Event()
        self.writer = threading.Thread(target=self.write, daemon=True)

    def run(self, program: str, *arguments: object, error: str | None = None) -> str:
        """Runs helm or kubectl. With `error`, the command must fail and print that text."""
        command = [self.programs[program], "--namespace", self.kubelet.namespace, *map(str, arguments)]
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.kubelet.directory),
                       "KUBECONFIG": str(self.kubelet.api.kubeconfig)}
        done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=TIMEOUT_S, check=False)
        is_expected = done.returncode == 0 if error is None else done.returncode != 0 and error in done.stderr
        require(is_expected, f"`{' '.join(command)}` exited with {done.returncode}: {done.stderr[-1500:]}")
        return done.stdout

    def upgrade(self, *options: str, error: str | None = None) -> None:
        """Changes values of the last successful revision."""
        self.run("helm", "upgrade", "caucus", CHART, "--reuse-values", *options, error=error)

    def refuse(self, reason: str, *options: str, job: str = "pre-upgrade") -> None:
        """A Job must fail for this reason, and leave the StatefulSet unchanged."""
        log = self.kubelet.directory
        before, earlier = self.statefulset()["spec"], set(log.glob(f"*{job}*.log"))
        self.upgrade(*options, error=job)
        text = "".join(file.read_text() for file in set(log.glob(f"*{job}*.log")) - earlier)
        require(reason in text, f"the hook did not report `{reason}`: {text}")
        require(self.statefulset()["spec"] == before, "a refused upgrade changed the StatefulSet")

    def sync(self, *options: str, refusal: str | None = None) -> None:
        """Deploys as Argo CD does: renders without `lookup`, runs the PreSync Jobs, and applies the rest if they succeed."""
        file = self.kubelet.directory / "rendered.yaml"

        def render(*selection: str) -> str:
            return self.run("helm", "template", "caucus", CHART, *selection, *options)

        def apply(manifests: str) -> None:
            file.write_text(manifests)
            self.run("kubectl", "apply", "--server-side", "-f", file)

        jobs = render("--show-only", "templates/hooks.yaml").split("---\n")

        def run_job(name: str, failure: str | None = None) -> None:
            path = f"/apis/batch/v1/namespaces/{self.kubelet.namespace}/jobs/{name}"
            earlier = set(self.kubelet.directory.glob(f"{name}*.log"))
            apply(next(job for job in jobs if f"  name: {name}\n" in job))
            self.wait(f"the Job {name}", lambda: {"succeeded", "failed"} & self.kubelet.api.request(path)["status"].keys())
            status = self.kubelet.api.request(path)["status"]
            log = "".join(log.read_text() for log in set(self.kubelet.directory.glob(f"{name}*.log")) - earlier)
            require("failed" in status and failure in log if failure else "succeeded" in status, f"unexpected result: {log}")
            self.run("kubectl", "delete", "-f", file)

        apply(render("--show-only", "templates/hook-access.yaml"))
        run_job("caucus-prepare")
        run_job("caucus-pre-upgrade", refusal)
        if not refusal:
            apply(render("--no-hooks"))
            run_job("caucus-record-creation")

    def secret(self) -> bytes:
        return base64.b64decode(self.kubelet.get("secrets", "caucus-secret")["data"]["cluster.secret"])

    def issue_credentials(self) -> None:
        """Creates an application's user, whose certificate the writer then presents."""
        self.command("credentials", "app", "--readwrite", "/load-", "--dir", "/var/lib/caucus/app")
        self.credentials = pathlib.Path(shutil.copytree(self.pod(2).volumes["data"] / "app", self.kubelet.directory / "app"))

    def require_closed(self) -> None:
        """No pod serves a caller without credentials, and every peer port requires TLS."""
        authority = ssl.create_default_context(cadata=self.command("secret", "ca"))
        for pod in self.servers():
            for context, expected in ((None, "refused"), (authority, "401")):
                try:
                    self.send(pod, "/anonymous", context, {})
                    outcome = "served"
                except (Failed, *REQUEST_ERRORS) as error:
                    outcome = str(error) if context else "refused"
                require(outcome.startswith(expected), f"an anonymous write to {pod.name}: {outcome}")
            require('peers = "only"' in pod.execute("caucus", "config", "check"), f"{pod.name} accepts plaintext peers")

    def statefulset(self) -> Any:
        return self.kubelet.api.request(f"/apis/apps/v1/namespaces/{self.kubelet.namespace}/statefulsets/caucus")

    def pod(self, ordinal: int) -> Pod:
        return self.kubelet.pods[f"caucus-{ordinal}"]

    def servers(self) -> list[Pod]:
        return [pod for pod in self.kubelet.pods.values() if "subdomain" in pod.spec]

    def command(self, *arguments: str) -> str:
        """Runs the command line in pod 2. A pod of the previous chart has no cluster secret."""
        needs_password = self.password and "cluster-secret" not in self.pod(2).volumes
        credentials = ["--user", "root", "--password", self.password or ""] if needs_password else []
        return self.pod(2).execute("caucus", *arguments, *credentials)

    def caucus(self, *arguments: str) -> Any:
        return json.loads(self.command(*arguments, "-o", "json"))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            require(not self.kubelet.errors, "\n".join(self.kubelet.errors))
            require(time.monotonic() < deadline, f"timed out waiting for {what}")
            time.sleep(0.5)

    def crash(self, ordinal: int) -> None:
        """Kills a pod's process, which stays down until its name leaves `kubelet.down`."""
        pod = self.pod(ordinal)
        self.kubelet.down.add(pod.name)
        # A write to a process that is being killed would fail without a loss of quorum.
        count = len(self.acknowledged)
        self.wait("the writer to avoid the pod", lambda: len(self.acknowledged) > count + 1)
        pod.send_signal(signal.SIGKILL)

    def settle(self, step: str, count: int) -> dict[int, int]:
        """Waits until `count` updated pods form a healthy cluster without other nodes. Returns the node ID of each ordinal."""
        def is_rolled_out() -> bool:
            found = self.statefulset()
            status, pods = found["status"], self.servers()
            return (status.get("observedGeneration") == found["metadata"]["generation"]
                    and status.get("updatedReplicas") == len(pods) == count and all(pod.is_ready for pod in pods))

        def has_replicas() -> bool:
            cluster = self.caucus("cluster")
            nodes = cluster["nodes"]
            return cluster["status"] == "healthy" and len(nodes) == count and all(node["replicas"] for node in nodes)

        self.wait(f"the rollout of `{step}`", is_rolled_out)
        self.wait(f"{count} healthy nodes with replicas after `{step}`", has_replicas)
        require(all(pod.probe("livenessProbe") for pod in self.servers()), "a liveness probe failed")
        self.check_writes(step)
        return {int(node["peer_address"].split(".")[0].rsplit("-", 1)[1]): node["node"] for node in self.caucus("node", "list")}

    def check_writes(self, step: str) -> None:
        require(not self.kubelet.errors, "\n".join(self.kubelet.errors))
        require(not self.failed_writes, f"{len(self.failed_writes)} writes failed in `{step}`: {self.failed_writes[:3]}")
        require(self.slowest_write_s < WRITE_S_MAX, f"a write took {self.slowest_write_s:.1f} s in `{step}`")
        note(f"{step}: {len(self.acknowledged)} writes so far, none failed, slowest in this step {self.slowest_write_s:.2f} s")
        self.slowest_write_s = 0

    def put(self, pod: Pod, key: str) -> None:
        context = None
        if tls := pod.volumes.get("client-tls"):
            context = ssl.create_default_context(cafile=tls / "ca.crt")
            if any(variable["name"] == "CAUCUS_TLS_CLIENT_CA" for variable in pod.container["env"]):
                context.load_cert_chain(tls / "tls.crt", tls / "tls.key")
        elif files := self.credentials:
            context = ssl.create_default_context(cafile=files / "ca.crt")
            context.load_cert_chain(files / "client.crt", files / "client.key")
        credentials = base64.b64encode(f"root:{self.password}".encode()).decode()
        self.send(pod, key, context, {"authorization": f"Basic {credentials}"} if self.password else {})

    def send(self, pod: Pod, key: str, context: ssl.SSLContext | None, headers: dict[str, str]) -> None:
        """Writes a key, with the Service's name as the host."""
        service = f"caucus.{self.kubelet.namespace}.svc"
        connection = http.client.HTTPConnection(pod.address, 7400, timeout=10)
        try:
            if context:
                connection.connect()
                connection.sock = context.wrap_socket(connection.sock, server_hostname=service)
            connection.request("PUT", f"/v1/kv/{key.replace('/', '%2F')}", b"1", headers | {"host": f"{service}:7400"})
            response = connection.getresponse()
            require(response.status < 300, f"{response.status} {response.read()[:200]!r}")
        finally:
            connection.close()

    def write(self) -> None:
        """Writes to the ready pods in turn, as the Service would, and never retries. The directories span all groups."""
        index = 0
        while not self.stopping.wait(WRITE_PAUSE_S) and not self.kubelet.stopping.is_set():
            index += 1
            pods = [pod for pod in self.servers() if pod.is_ready and pod.name not in self.kubelet.down]
            key, begin = f"/load-{index % 61}/{index}", time.monotonic()
            try:
                require(pods, "no pod is ready")
                # A pod restarts here within a second, so the writes alone could miss a loss of quorum.
                running = [pod for pod in self.servers() if pod.process and pod.process.poll() is None]
                require(len(running) >= 2, "fewer than two nodes are running")
                self.put(pods[index % len(pods)], key)
                self.acknowledged.append(key)
            except (Failed, *REQUEST_ERRORS) as error:
                self.failed_writes.append(f"{time.strftime('%X')} {key}: {error}")
            self.slowest_write_s = max(self.slowest_write_s, time.monotonic() - begin)

    def verify(self) -> None:
        """Ends the load, and checks that every acknowledged write is stored."""
        self.stopping.set()
        self.writer.join()
        self.check_writes("the end of the load")
        lines = self.command("kv", "export").splitlines()
        lost = set(self.acknowledged) - {json.loads(line)["key"] for line in lines}
        require(self.acknowledged and not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost")

    def uninstall(self) -> None:
        """The pods must not wait for each other's quorum."""
        begin = time.monotonic()
        self.run("helm", "uninstall", "caucus")
        self.wait("the pods to stop", lambda: not self.servers())
        note(f"uninstallation: {time.monotonic() - begin:.0f} s")

    def lose_volume(self, ordinal: int) -> None:
        self.crash(ordinal)
        pod = self.pod(ordinal)
        self.wait("the process to exit", lambda: not pod.is_ready)
        shutil.rmtree(pod.volumes["data"] / "data")
        self.kubelet.down.clear()
