"""Checks the Helm chart without a cluster: `helm lint`, the rendered manifests, invalid values and the plain manifests."""

import argparse
import json
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm/caucus"
VALUES = sorted((ROOT / "tests/suites/helm/values").glob("*.yaml"))
OPTIONS = ("--kube-version", "1.31.0")
# The values whose defaults an empty value removes.
REMOVABLE = ("resources", "podSecurityContext")

# Each invalid setting, and a part of its error.
INVALID = {
    "replicaCount=2": "replicaCount",
    "replicas=5": "replicas",
    "replication=5": "replicaCount must be at least replication",
    "persistence.size=big": "size",
    "fullnameOverride=a.b": "must be a DNS label",
    "tls.client.enabled=true": "tls.client requires exactly one of",
    "tls.peer.mode=only,tls.peer.existingSecret=a,tls.peer.issuerRef.name=b": "tls.peer requires exactly one of",
    "tls.client.requireCertificate=true": "requires tls.client.enabled",
    "tls.peer.mode=use,tls.peer.existingSecret=a": "security.open must list `peers`",
    "security.open={all}": "open",
    "security.hostNames={https://a}": "hostNames",
    "extraConfig.security.plaintext_clients=true": "the chart sets this field",
    "extraConfig.tls.client_names={app}": "must be a list with `root`",
    "auth.enabled=true": "requires auth.existingSecret",
    "backup.enabled=true": "exactly one of backup.s3.url",
    "backup.s3.url=bucket": "url",
    "extraConfig.history.keep_seconds=1": "the chart sets this field",
    "extraConfig.log=json": "log",
    "extraEnv[0].name=CAUCUS_NODE_ID": "the chart already sets",
    "extraPorts[0].name=a,extraPorts[0].port=7401": "extraPorts must not use",
    "dns.domain=a..b": "domain",
    "dns.enabled=true,extraPorts[0].name=a,extraPorts[0].port=7403": "with dns.enabled, extraPorts must not use",
    "extraPorts[0].name=a,extraPorts[0].port=1,extraPorts[1].name=b,extraPorts[1].port=1": "1/TCP occurs twice",
    "image.repository=registry.example.test/caucus:0.1.0": "the tag belongs in image.tag",
    "image.repository=https://registry.example.test/caucus": "without a scheme",
    "image.repository=Team/Caucus": "lower-case",
    "global.imageRegistry=https://mirror.example.test": "without a scheme",
    "image.tag=1234567890123456": "put the value in quotes",
    "resources.limits.memory=256Mi": "resources.requests.memory: 512Mi exceeds the limit",
    "hooks.resources.limits.cpu=0.01": "hooks.resources.requests.cpu: 50m exceeds the limit",
    "resources.requests.memory=512m": "less than the minimum of 16Mi",
    "resources.limits.memory=4GB": "is not a quantity",
    "persistence.size=0Gi": "size",
    "podSecurityContext.runAsUser=0": "requires podSecurityContext.runAsNonRoot false",
    "podLabels.team=a b": "team",
    "service.ipFamilies={IPv4,IPv6}": "require the service.ipFamilyPolicy",
    "extraVolumes[0].name=data": "already has a volume data",
    "extraVolumeMounts[0].name=audit": "has no volume audit",
}
# Values files with numbers whose spelling YAML loses.
AMBIGUOUS = ("image: {tag: 1.10}", "image: {tag: 1.0}", "image: {tag: 24.10}", "podLabels: {version: 1.20}")

# Parts of the manifests that each file in `values/` renders. Indentation is ignored.
RENDERED = {
    "custom": (
        'image: "images.example/caucus:1.10"',
        'name: cluster-secret secret: secretName: "0"',
        '"caucus.example.test","fd00::1"]',
        "name: CAUCUS_SECURITY_OPEN value: peers",
        'name: CAUCUS_LISTEN_DNS value: "[::]:7403"',
        "clusterIP: None publishNotReadyAddresses: true ipFamilyPolicy: RequireDualStack ipFamilies: - IPv6 - IPv4",
    ),
    "unquoted": (
        'image: "mirror.example/hub/team/caucus:5176135" imagePullPolicy: IfNotPresent',
        'imagePullSecrets: - name: mirror - name: own - name: "7"',
        "replicas: 3 ",
        'storageClassName: "fast"',
        "requests: memory: 512Mi",
        "securityContext: fsGroupChangePolicy: OnRootMismatch runAsNonRoot: true seccompProfile:",
        "- caucus.example ipAddresses: - 10.0.0.1 - fd00::1 usages:",
        'annotations: prometheus.io/port: "7402" prometheus.io/scrape: "true" spec:',
        'build: "20261230"',
        r'name: CAUCUS_BALANCE_LEADER_ZONE value: "\"1\""',
        'name: RETRIES value: "3"',
    ),
}
# Each valid setting, and a part of the manifests.
VALID = {
    "image.tag=5176135": 'image: "caucus:5176135"',
    "image.tag=0123456": 'image: "caucus:0123456"',
    "image.tag=2,global.imageRegistry=mirror.example.test": 'image: "mirror.example.test/caucus:2"',
    f"image.repository=caucus@sha256,image.tag={'a' * 64}": f'image: "caucus@sha256:{"a" * 64}"',
    "persistence.storageClass=-,global.storageClass=fast": 'storageClassName: ""',
    "global.defaultStorageClass=fast": 'storageClassName: "fast"',
}

# Kubernetes refuses to change these fields of an existing installation. Comments, quotes and indentation are ignored.
IMMUTABLE = (
    "kind: StatefulSet metadata: name: caucus labels:",
    "serviceName: caucus-nodes ordinals: start: 1 podManagementPolicy: Parallel",
    "selector: matchLabels: app.kubernetes.io/name: caucus template:",
    "PersistentVolumeClaim metadata: name: data spec: accessModes: [ReadWriteOnce] resources: requests: storage: 10Gi END",
)


def run(*command: object) -> tuple[bool, str]:
    """Returns whether the command succeeded, with its output, or with its errors if it failed."""
    done = subprocess.run([*map(str, command)], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    errors = [line for line in (done.stdout + done.stderr).splitlines() if "found symbolic link" not in line]
    return (True, done.stdout) if done.returncode == 0 else (False, "\n".join(errors))


def check_plain_manifests() -> Iterator[str]:
    is_current, difference = run(CHART.parent / "generate", "--check")
    if not is_current:
        yield difference
    text = (ROOT / "deploy/kubernetes/statefulset.yaml").read_text()
    words = " ".join([*re.sub(r'#.*|"', "", text).split(), "END"])
    yield from (f"an immutable field has changed: {field}" for field in IMMUTABLE if field not in words)
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    if f"\nversion: {version}\nappVersion: {version}\n" not in (CHART / "Chart.yaml").read_text():
        yield f"Chart.yaml must have the version and appVersion {version}"


def check_monitoring(manifests: str) -> Iterator[str]:
    """Checks a release whose `monitoring.job` is not the default."""
    alerts = re.findall(r"alert: \w+\n", (ROOT / "deploy/prometheus/alerts.yml").read_text())
    dashboards = [f"caucus-{file.name}:" for file in (ROOT / "deploy/grafana/dashboards").iterdir()]
    yield from (f"the chart lacks {name.strip()}" for name in alerts + dashboards if name not in manifests)
    if re.search(r'job=\\?"caucus|"(text|value)": "caucus"|expr: \w+:[\w:]+ ', manifests):
        yield "monitoring.job does not apply to every rule and dashboard"


def check_valid(helm: str, validator: str | None, directory: pathlib.Path) -> Iterator[str]:
    for values in [CHART / "values.yaml", *VALUES]:
        passes, output = run(helm, "lint", "--strict", CHART, "--values", values, *OPTIONS)
        if passes:
            passes, output = run(helm, "template", "test", CHART, "--values", values, *OPTIONS)
        if not passes:
            yield f"{values.name}: {output}"
            continue
        words = " ".join(output.split())
        yield from (f"{values.name} does not render `{part}`" for part in RENDERED.get(values.stem, ()) if part not in words)
        if values.stem == "custom":
            yield from check_monitoring(output)
        # The validator has no schemas for custom resources.
        built_in = re.findall(r"^apiVersion: (?:\w+/)?v1\n.*?(?=^---|\Z)", output, re.MULTILINE | re.DOTALL)
        (directory / values.name).write_text("---\n".join(built_in))
    if validator:
        passes, output = run(validator, "--strict", "--quiet", *directory.iterdir())
        if not passes:
            yield output


def render(helm: str, values: str) -> tuple[bool, str]:
    with tempfile.NamedTemporaryFile("w") as file:
        print(values, file=file, flush=True)
        return run(helm, "template", "test", CHART, "--values", file.name, *OPTIONS)


def check_empty(helm: str) -> Iterator[str]:
    """Empty values select the defaults, at every depth."""
    def emptied(schema: Any, depth: int) -> object:
        fields = schema.get("properties", {}).items()
        return {key: emptied(field, depth - 1) for key, field in fields if key not in REMOVABLE} if fields and depth else None

    expected, schema = render(helm, "{}"), json.loads((CHART / "values.schema.json").read_text())
    for depth in (1, 2, 3):
        if (found := render(helm, json.dumps(emptied(schema, depth)))) != expected:
            yield f"empty values at depth {depth} differ from the defaults: {'' if found[0] else found[1]}"


def check_settings(helm: str) -> Iterator[str]:
    for setting, expected in VALID.items():
        passes, output = run(helm, "template", "test", CHART, "--set", setting, *OPTIONS)
        if not passes or expected not in output:
            yield f"--set {setting}: the manifests lack `{expected}` {'' if passes else output}"
    for values in AMBIGUOUS:
        if "put the value in quotes" not in render(helm, values)[1]:
            yield f"`{values}` is not refused"
    for setting, expected in INVALID.items():
        passes, output = run(helm, "template", "test", CHART, "--set", setting, *OPTIONS)
        if passes or expected not in output:
            yield f"--set {setting}: expected an error with `{expected}`, but got {'none' if passes else output}"


def check_write_rate(helm: str) -> Iterator[str]:
    """The notes compute the rate that values.yaml states. `helm template` omits the notes, so a copy renders them."""
    [stated] = re.findall(r"about \d+ writes per second", (CHART / "values.yaml").read_text())
    cases = {"replicaCount=3": stated, "replicaCount=6": "about 718 writes", "history.keepSeconds=0": "any write rate fills"}
    with tempfile.TemporaryDirectory() as directory:
        chart = pathlib.Path(directory, "caucus")
        shutil.copytree(CHART, chart)
        (chart / "templates/notes.yaml").write_text('notes: {{ include "caucus/templates/NOTES.txt" . | toJson }}')
        for setting, expected in cases.items():
            if expected not in run(helm, "template", "test", chart, "--set", setting, *OPTIONS)[1]:
                yield f"--set {setting}: the notes lack `{expected}`"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--validator", help="the program kubernetes-validate, which checks the rendered manifests")
    options = parser.parse_args()
    helm = subprocess.run([CHART.parent / "find-helm"], stdout=subprocess.PIPE, text=True, check=False).stdout.strip()
    if not helm:
        print("SKIPPED: the Helm chart is not checked: helm is missing")
        return 0
    with tempfile.TemporaryDirectory() as directory:
        errors = [*check_plain_manifests(), *check_valid(helm, options.validator, pathlib.Path(directory))]
    errors += [*check_settings(helm), *check_empty(helm), *check_write_rate(helm)]
    for error in errors:
        print(f"chart: {error}", file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
