"""A release of the Helm chart under a write load, and the assertions about its cluster."""

import base64
import http.client
import json
import os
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

    def refuse(self, reason: str, *options: str) -> None:
        """The pre-upgrade hook must fail for this reason, and leave the StatefulSet unchanged."""
        log = self.kubelet.directory
        before, earlier = self.statefulset()["spec"], set(log.glob("*pre-upgrade*.log"))
        self.upgrade(*options, error="pre-upgrade")
        text = "".join(file.read_text() for file in set(log.glob("*pre-upgrade*.log")) - earlier)
        require(reason in text, f"the hook did not report `{reason}`: {text}")
        require(self.statefulset()["spec"] == before, "a refused upgrade changed the StatefulSet")

    def sync(self, *options: str, refusal: str | None = None) -> None:
        """Deploys as Argo CD does: renders without `lookup`, runs the PreSync Job, and applies the rest if it succeeds."""
        file, job = self.kubelet.directory / "rendered.yaml", "caucus-pre-upgrade"
        earlier = set(self.kubelet.directory.glob(f"{job}*.log"))
        file.write_text(self.run("helm", "template", "caucus", CHART, "--show-only", "templates/hooks.yaml", *options))
        self.run("kubectl", "create", "-f", file)

        def status() -> Any:
            return self.kubelet.api.request(f"/apis/batch/v1/namespaces/{self.kubelet.namespace}/jobs/{job}")["status"]

        self.wait("the PreSync Job", lambda: {"succeeded", "failed"} & status().keys())
        log = "".join(log.read_text() for log in set(self.kubelet.directory.glob(f"{job}*.log")) - earlier)
        require("failed" in status() and refusal in log if refusal else "succeeded" in status(), f"unexpected result: {log}")
        self.run("kubectl", "delete", "-f", file)
        if not refusal:
            file.write_text(self.run("helm", "template", "caucus", CHART, "--no-hooks", *options))
            self.run("kubectl", "apply", "--server-side", "-f", file)

    def statefulset(self) -> Any:
        return self.kubelet.api.request(f"/apis/apps/v1/namespaces/{self.kubelet.namespace}/statefulsets/caucus")

    def pod(self, ordinal: int) -> Pod:
        return self.kubelet.pods[f"caucus-{ordinal}"]

    def servers(self) -> list[Pod]:
        return [pod for pod in self.kubelet.pods.values() if "subdomain" in pod.spec]

    def command(self, *arguments: str) -> str:
        """Runs the command line in pod 2."""
        credentials = ["--user", "root", "--password", self.password] if self.password else []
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
        connection = http.client.HTTPConnection(pod.address, 7400, timeout=10)
        if tls := pod.volumes.get("client-tls"):
            context = ssl.create_default_context(cafile=tls / "ca.crt")
            context.load_cert_chain(tls / "tls.crt", tls / "tls.key")
            connection.connect()
            connection.sock = context.wrap_socket(connection.sock, server_hostname=f"caucus.{self.kubelet.namespace}.svc")
        credentials = base64.b64encode(f"root:{self.password}".encode()).decode()
        try:
            headers = {"authorization": f"Basic {credentials}"} if self.password else {}
            connection.request("PUT", f"/v1/kv/{key.replace('/', '%2F')}", b"1", headers)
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
