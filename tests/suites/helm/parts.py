"""The parts of the test. Each has its own namespace and release."""

import argparse
import json
import pathlib
import re
import shutil
import signal
import subprocess
import time
import tomllib
import urllib.error

from lib.pyharness import programs
from lib.pyharness.machine import note
from lib.pyharness.system import Failed
from suites.helm.control_plane import ControlPlane
from suites.helm.kubelet import PREVIOUS_TAG, Kubelet
from suites.helm.release import CHART, Release, require

VALUES = programs.ROOT / "tests/suites/helm/values"
# The syntax of TOML, YAML, the shell, Kubernetes and Helm.
AWKWARD_TEXT = "\"a' $(POD_NAME) $$ `b` \\n: #{{ c }} é"
OUTAGE_S = 20
OPEN = "security.open={clients,peers}"
OPEN_KUSTOMIZATION = json.dumps({"resources": ["base"], "patches": [{"target": {"kind": "StatefulSet"}, "patch": json.dumps([{
    "op": "add", "path": "/spec/template/spec/containers/0/env/-",
    "value": {"name": "CAUCUS_SECURITY_OPEN", "value": "clients,peers"}}])}]})
QUICK = ("--set", "rollout.minReadySeconds=1")
# The previous release, 0.6.0.
PREVIOUS_COMMIT = "6aa7c0e0"


def unpack_previous(release: Release) -> pathlib.Path:
    """Returns a tree with the previous release's chart, manifests and test values. Their image has `PREVIOUS_TAG`."""
    directory = release.kubelet.directory
    archive = subprocess.run(["git", "-C", programs.ROOT, "archive", PREVIOUS_COMMIT, "deploy", "tests/suites/helm/values"],
                             capture_output=True, check=False)
    require(archive.returncode == 0, f"this part requires the commit {PREVIOUS_COMMIT}: {archive.stderr.decode()}")
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    for name, field in (("helm/caucus/Chart.yaml", "appVersion"), ("kubernetes/kustomization.yaml", "newTag")):
        file = directory / "deploy" / name
        file.write_text(re.sub(f"{field}: .*", f"{field}: {PREVIOUS_TAG}", file.read_text()))
    return directory


def new_secret(release: Release) -> str:
    file = release.kubelet.directory / "cluster.secret"
    subprocess.run([release.kubelet.caucus, "secret", "create", "--file", file], capture_output=True, check=True)
    return file.read_text()


def install_secure(release: Release, chart: pathlib.Path = CHART, values: pathlib.Path = VALUES) -> None:
    """Mutual TLS from cert-manager, authentication, encrypted backups and monitoring."""
    kubelet = release.kubelet
    kubelet.create_secret("root", {"password": f"{AWKWARD_TEXT}\n"})
    kubelet.create_secret("backup-key", {"key": "k" * 32})
    kubelet.api.request(f"/api/v1/namespaces/{kubelet.namespace}/persistentvolumeclaims", "POST", {
        "metadata": {"name": "backups"},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}})
    extra = {"audit": {"file": f"/var/lib/caucus/{AWKWARD_TEXT}"}, "raft": {"log_bytes_max": 134217728}}
    release.run("helm", "install", "caucus", chart, "--wait", "--values", values / "secure.yaml",
                "--set-json", f"extraConfig={json.dumps(extra)}")
    release.password = AWKWARD_TEXT
    release.writer.start()
    release.settle("installation", 3)
    config = tomllib.loads(release.pod(1).execute("caucus", "config", "check"))
    require(all(config[section] | fields == config[section] for section, fields in extra.items()), "extraConfig was altered")
    require(release.caucus("auth", "status")["enabled"], "authentication is disabled")
    require(len({node["zone"] for node in release.caucus("node", "list")}) == 3, "the nodes do not report their zones")


def defaults(release: Release) -> None:
    """The default values give a secure cluster, whose secret is generated once, and which empty volumes do not replace."""
    kubelet, install = release.kubelet, ("install", "caucus", CHART)
    release.run("helm", *install)
    release.settle("installation", 3)
    release.require_closed()
    require(not kubelet.exists("serviceaccounts", "caucus-hook"), "the identity of the Jobs remains")
    secret = release.secret()
    release.issue_credentials()
    release.writer.start()
    release.upgrade("--set", "replicaCount=4")
    release.settle("scale-up", 4)
    release.run("kubectl", "delete", "secret", "caucus-secret")
    release.refuse("the Secret caucus-secret is missing", job="prepare")
    kubelet.create_secret("caucus-secret", {"cluster.secret": secret.decode()})
    release.upgrade("--set", "replicaCount=3")
    release.settle("scale-down", 3)
    release.verify()
    volumes = [pod.volumes["data"] for pod in release.servers()]
    release.uninstall()
    release.run("helm", *install)
    release.settle("installation on the old volumes", 3)
    release.verify()
    require(release.secret() == secret, "the secret has changed")

    kubelet.down |= {pod.name for pod in release.servers()}
    for pod in release.servers():
        pod.send_signal(signal.SIGKILL)
    release.wait("the nodes to exit", lambda: not any(pod.is_ready for pod in release.servers()))
    for volume in volumes:
        shutil.rmtree(volume / "data")
    kubelet.down.clear()
    release.wait("a refusal to create a cluster",
                 lambda: any("create a cluster has expired" in pod.log.read_text() for pod in release.servers()))
    require(not any(pod.is_ready for pod in release.servers()), "empty volumes have replaced the cluster")
    release.uninstall()
    release.run("kubectl", "delete", "pvc", "--selector", "app.kubernetes.io/name=caucus")
    release.run("helm", *install, error="prepare")
    release.run("helm", "uninstall", "caucus")
    release.run("kubectl", "delete", "configmap", "caucus-creation")
    release.run("helm", *install)
    release.settle("a new cluster, with permission", 3)


def securing(release: Release) -> None:
    """An open release of the previous chart must choose, can roll back, and becomes secure without a failed write."""
    release.run("helm", "install", "caucus", unpack_previous(release) / "deploy/helm/caucus", *QUICK)
    release.settle("the previous chart", 3)
    release.writer.start()
    release.refuse(OPEN)
    release.upgrade("--set", OPEN)
    release.settle("upgrade of the open release", 3)
    release.refuse("security.open={clients}", "--set-json", "security.open=[]")
    release.run("helm", "rollback", "caucus", "1")
    release.settle("rollback to the previous chart", 3)
    release.upgrade("--set", OPEN)
    release.settle("second upgrade", 3)
    release.issue_credentials()
    release.command("user", "set", "root", "--roles", "root")
    release.command("auth", "enable")
    release.upgrade("--set-json", "security.open=[]")
    release.settle("closing of both ports", 3)
    release.require_closed()


def plain(release: Release) -> None:
    """The plain manifests start securely from the file of `caucus init`, and accept a pod that the file does not list."""
    file = release.kubelet.directory / "cluster.secret"
    hosts = [f"caucus-{ordinal}.caucus-nodes" for ordinal in (1, 2, 3)]
    subprocess.run([release.kubelet.caucus, "init", *hosts, "--no-context", "--create-within", "1h", "--file", file],
                   capture_output=True, check=True)
    release.run("kubectl", "create", "secret", "generic", "caucus-secret", "--from-file", file)
    release.run("kubectl", "apply", "-k", programs.ROOT / "deploy/kubernetes")
    release.settle("the plain manifests", 3)
    release.run("kubectl", "scale", "statefulset", "caucus", "--replicas=4")
    release.settle("scale-up", 4)
    release.require_closed()


def scaling(release: Release) -> None:
    install_secure(release)
    initial = [release.pod(ordinal).process for ordinal in (1, 2, 3)]
    release.upgrade("--set", "replicaCount=5")
    release.settle("scale-up to 5", 5)
    release.lose_volume(4)
    first = release.settle("lost volume of pod 4", 5)
    require(first[4] == 6, f"pod 4 did not replace its node: {first}")
    release.upgrade("--set", "replicaCount=3")
    release.settle("scale-down to 3", 3)
    release.run("helm", "rollback", "caucus", "2")
    second = release.settle("rollback to 5, with the old volumes", 5)
    require(min(second[4], second[5]) > 6, f"a removed node returned: {second}")
    release.run("kubectl", "delete", "pod", "caucus-4")
    require(release.settle("restart of pod 4", 5) == second, "a restart changed a node ID")
    release.crash(5)
    release.run("helm", "rollback", "caucus", "3")
    release.settle("rollback to 3 while pod 5 is down", 3)
    require(initial == [release.pod(ordinal).process for ordinal in (1, 2, 3)], "scaling restarted an initial pod")
    release.wait("a backup", lambda: any(release.pod(1).volumes["backups"].rglob("*.sealed")))


def interruption(release: Release) -> None:
    """Helm gives up while its hook drains nodes. Then the whole cluster stops, and starts again from its volumes."""
    def interrupt_scale_down(count: int) -> None:
        release.upgrade("--set", f"replicaCount={count}", "--timeout", "1s", error="pre-upgrade")
        release.wait("the hook to remove the nodes", lambda: len(release.caucus("node", "list")) == count)
        time.sleep(OUTAGE_S)
        release.check_writes("the pods of removed nodes remain")

    install = ("install", "caucus", CHART, "--set", "replicaCount=6")
    release.run("helm", *install)
    release.settle("installation of 6 pods", 6)
    release.issue_credentials()
    release.writer.start()
    interrupt_scale_down(5)
    release.upgrade("--set", "replicaCount=5")
    release.settle("continued scale-down", 5)
    interrupt_scale_down(4)
    release.run("kubectl", "delete", "pod", "caucus-5")
    nodes = release.settle("abandoned scale-down", 5)
    release.verify()
    release.uninstall()
    release.run("helm", *install, "--set", "replicaCount=5")
    require(release.settle("installation on the old volumes", 5) == nodes, "a node lost its ID")
    release.verify()


def rollout(release: Release) -> None:
    install_secure(release)
    release.refuse("unknown field `log.fromat`", "--set", "extraConfig.log.fromat=json")
    release.kubelet.create_secret("wrong", {"password": "wrong"})
    release.upgrade("--set", "auth.existingSecret=wrong", error="enable-auth")
    release.upgrade("--set", "tls.peer.mode=off", error="one step per upgrade")
    release.upgrade("--set", "replication=5,replicaCount=5", error="replication is fixed")
    release.crash(1)
    release.refuse("would cost a quorum", "--set", "history.keepSeconds=7200")
    try:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "caucus-2"}}
        release.kubelet.api.request(f"{release.pod(2).path}/eviction", "POST", eviction)
        raise Failed("the disruption budget allowed a second outage")
    except urllib.error.HTTPError as error:
        require(error.code == 429, f"the eviction failed with {error}")
    last = release.pod(3)
    # Its successor must not start during the outage, which would hide a loss of quorum.
    release.kubelet.down.add(last.name)
    release.upgrade("--set", "history.keepSeconds=7200,rollout.checkQuorum=false")
    # Some controllers wait for the other pods, so the test deletes the pod itself.
    release.run("kubectl", "delete", "pod", last.name, "--wait=false")
    time.sleep(OUTAGE_S)
    require(last.deadline and last.process and last.process.poll() is None, "pod 3 stopped while pod 1 was down")
    release.check_writes("forced rollout while pod 1 is down")
    release.kubelet.down.clear()
    release.settle("the rest of that rollout", 3)


def adoption(release: Release) -> None:
    """The plain manifests become a release, which then enables TLS from its own secrets, and authentication."""
    kubelet = release.kubelet
    release.run("kubectl", "apply", "-k", unpack_previous(release) / "deploy/kubernetes")
    release.settle("the previous plain manifests", 3)
    release.writer.start()
    kubelet.create_secret("caucus-secret", {"cluster.secret": new_secret(release)})
    (kubelet.directory / "kustomization.yaml").write_text(OPEN_KUSTOMIZATION)
    shutil.copytree(programs.ROOT / "deploy/kubernetes", kubelet.directory / "base")
    release.run("kubectl", "apply", "-k", kubelet.directory)
    release.settle("the plain manifests", 3)
    client_side = ["--server-side=false"] if "--server-side" in release.run("helm", "install", "--help") else []
    release.run("helm", "install", "caucus", CHART, "--take-ownership", *client_side, *QUICK, "--set", OPEN)
    release.settle("adoption by Helm", 3)
    pods = f"*.caucus-nodes.{kubelet.namespace}.svc"
    kubelet.issue("client", [pods, f"caucus.{kubelet.namespace}.svc"])
    kubelet.issue("peer", [pods])
    release.upgrade("--set", "tls.client.enabled=true,tls.client.existingSecret=client",
                    "--set", "tls.peer.mode=accept,tls.peer.existingSecret=peer")
    release.settle("client TLS, and peer TLS `accept`", 3)
    release.upgrade("--set", "tls.peer.mode=use")
    release.settle("peer TLS `use`", 3)
    release.password = "secret"
    kubelet.create_secret("root", {"password": release.password})
    release.upgrade("--wait", "--set", "tls.peer.mode=only,auth.enabled=true,auth.existingSecret=root")
    release.settle("peer TLS `only`, and authentication", 3)
    release.upgrade("--set-json", "security.open=[]")
    release.settle("closing of both ports", 3)
    require(release.caucus("auth", "status")["enabled"], "authentication is disabled")


def upgrade(release: Release) -> None:
    """A release of the previous chart moves to this chart, with its stored values, with its values files, and after a stop."""
    def settle(step: str, is_previous: bool = False) -> None:
        require(release.settle(step, 3) == {1: 1, 2: 2, 3: 3}, f"a node lost its ID in `{step}`")
        images = {pod.container["image"] for pod in release.servers()}
        require(all(image.endswith(f":{PREVIOUS_TAG}") == is_previous for image in images), f"`{step}` runs {images}")
        require(release.caucus("auth", "status")["enabled"], "authentication is disabled")

    previous = unpack_previous(release)
    chart, values = previous / "deploy/helm/caucus", previous / "tests/suites/helm/values"
    (values / "defaults.yaml").write_text((chart / "values.yaml").read_text())
    validate(release, sorted(values.glob("*.yaml")), "--set", OPEN)
    install_secure(release, chart, values)
    stored = ("upgrade", "caucus", CHART, "--wait", "--reuse-values")
    release.run("helm", *stored)
    settle("upgrade with the stored values")
    release.run("helm", "rollback", "caucus", "1")
    settle("rollback to the previous chart", is_previous=True)
    files = ("--values", values / "defaults.yaml", "--values", values / "secure.yaml")
    release.run("helm", "upgrade", "caucus", CHART, "--wait", *files)
    settle("upgrade with the previous files")
    release.refuse("unrecognized subcommand", "--set", f"image.tag={PREVIOUS_TAG}", job="prepare")
    release.verify()
    # The pre-upgrade hook recommends these steps for a cluster that has no rolling upgrade.
    release.run("kubectl", "scale", "statefulset", "caucus", "--replicas=0")
    release.wait("the pods to stop", lambda: not release.servers())
    release.run("helm", *stored)
    settle("upgrade of all pods together")
    release.verify()


def argo(release: Release) -> None:
    """Without `lookup`, the pre-upgrade hook enforces the rules about the installed release."""
    release.kubelet.issue("peer", [f"*.caucus-nodes.{release.kubelet.namespace}.svc"])
    common = (*QUICK, "--set", "tls.peer.existingSecret=peer,security.open={peers}")
    release.sync(*common, "--set", "replicaCount=4")
    release.settle("first sync", 4)
    secret = release.secret()
    release.issue_credentials()
    release.writer.start()
    release.sync(*common, "--set", "tls.peer.mode=only", refusal="one step per upgrade")
    release.sync(*common, "--set", "replication=5,replicaCount=5", refusal="replication is fixed at 3")
    release.kubelet.create_secret("other", {"cluster.secret": new_secret(release)})
    release.sync(*common, "--set", "security.existingSecret=other", refusal="requires a connection")
    require(len(release.caucus("node", "list")) == 4, "a refused sync removed a node")
    release.sync(*common, "--set", "tls.peer.mode=accept")
    release.settle("scale-down, and peer TLS `accept`", 3)
    release.sync(*common, "--set", "tls.peer.mode=only", refusal='tls.peer.mode is "accept"')
    require(release.secret() == secret, "a sync has changed the secret")
    release.verify()


def validate(release: Release, files: list[pathlib.Path], *options: str) -> None:
    """The API server validates every set of values strictly, including the hooks."""
    for values in files:
        file = release.kubelet.directory / values.name
        file.write_text(release.run("helm", "template", values.stem, CHART, "--values", values, *options))
        created = release.run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f", file)
        note(f"{values.name}: the API server accepts all {len(created.splitlines())} objects")


def manifests(release: Release) -> None:
    validate(release, sorted(VALUES.glob("*.yaml")))


PARTS = {part.__name__: part for part in (manifests, defaults, securing, plain, scaling, interruption, rollout, adoption,
                                          upgrade, argo)}
# The address families of each part's pods, if they are not IPv4 alone.
FAMILIES = {"scaling": ["IPv6"], "rollout": ["IPv6", "IPv4"], "argo": ["IPv6"]}


def run_part(name: str, api: ControlPlane, options: argparse.Namespace, directory: pathlib.Path) -> None:
    note(f"== {name}")
    with Kubelet(api, name, directory / name, options.caucus, options.previous_caucus, FAMILIES.get(name, ["IPv4"])) as kubelet:
        api.request(f"/api/v1/namespaces/{name}", "PATCH",
                    {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        release = Release(kubelet, options.helm, options.kubectl)
        PARTS[name](release)
        if release.writer.is_alive():
            release.verify()
            release.uninstall()
