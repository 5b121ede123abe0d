"""Runs the commands of the rendered containers against stubs of the images with and without `caucus hook`."""

import json
import os
import pathlib
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator

DIGEST = "a" * 64
RELEASES = ("tag: ''", "tag: 0.4.0", "tag: v0.4.0", "tag: 0.4.0-distroless", f"tag: '0.4.0@sha256:{DIGEST}'",
            "tag: stable, legacyFallback: false")
UNKNOWN = ("tag: 0.1.0", "tag: stable", "tag: 5176135", "tag: 2026.1.5", "tag: 0.04.0", f"tag: '0.1.0@sha256:{DIGEST}'",
           f"repository: caucus@sha256, tag: {DIGEST}")
STUB = r"""#!/usr/bin/env bash
[ "$*" != 'hook --help' ] || exit "$HOOK_STATUS"
echo "$*" >>calls
case $* in
server) echo "$CAUCUS_LISTEN_CLIENT" >>calls ;;
hook*) exit "$HOOK_STATUS" ;;
'node list'*) printf '  {\n    "node": %s,\n    "peer_address": "c-%s.c-nodes:7401"\n  }\n' 3 3 7 4 ;;
'auth status'*) printf '  "enabled": true,\n  "user": "root"\n' ;;
'cluster -o'*) printf '  "status": "healthy",\n  "cluster_id": "a"\n' ;;
esac
"""
# The calls of each command in manifest order, with `caucus hook` and without it.
CALLS = (
    ("hook prepare-volume --ordinal=4 --initial-pods=3 --timeout=3s", "cluster -o json --timeout 3;node show 7 --timeout 3"),
    ("server;[::]:7400", "server;0.0.0.0:7400"),
    ("hook pre-stop --quorum-wait=3600s --timeout=5s", "node safe-to-stop 7 --timeout 5"),
    ("hook enable-auth", "auth status -o json"),
    ("hook pre-upgrade --statefulset=c --replicas=3 --previous-replicas=0",
     ("config check;node list -o json;node drain 7;node drain 7 --wait;"
      "node safe-to-stop 3 --wait --wait-timeout 20;node remove 7")),
)


def commands(manifests: str) -> Iterator[list[str]]:
    """Yields each shell command with its arguments. Kubernetes expands those of containers, but not that of a preStop hook."""
    for command, args in re.findall(r'command: (\["bash".*)(?:\n +args:(.*(?:\n +- .*)*))?', manifests):
        words = json.loads(command) + [word.strip("[],") for word in args.split() if word != "-"]
        yield [word.replace("$(POD_INDEX)", "4").replace("$$", "$") for word in words] if args else words


def calls(command: list[str], hook_status: int) -> str:
    """Returns the calls of `caucus` without the probe URLs, or the error of the command."""
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        files = {"caucus": STUB, "sleep": "#!/bin/sh\n", "getent": "#!/bin/sh\nexit 2\n", "calls": "",
                 "IDENTITY": '  "node": 7,\n  "cluster_id": "a"\n'}
        for file, text in files.items():
            (directory / file).write_text(text)
            (directory / file).chmod(0o755)
        variables = {"PATH": f"{name}:{os.environ['PATH']}", "HOOK_STATUS": str(hook_status), "POD_INDEX": "4",
                     "CAUCUS_NODE_DATA_DIR": name, "CAUCUS_PASSWORD": "secret", "CAUCUS_LISTEN_CLIENT": "[::]:7400"}
        done = subprocess.run(command, cwd=name, env=variables, input="", capture_output=True, text=True,
                              timeout=60, check=False)
        if done.returncode:
            return f"exit code {done.returncode}: {done.stderr}"
        return ";".join(re.sub(r" --probes=\S+", "", (directory / "calls").read_text()).splitlines())


def check_pinned_images(render: Callable[[str], tuple[bool, str]]) -> Iterator[str]:
    for image in RELEASES + UNKNOWN:
        passes, output = render(f"image: {{{image}}}\nfullnameOverride: c\nauth: {{enabled: true, existingSecret: root}}")
        found, expected = list(commands(output)), CALLS if image in UNKNOWN else ()
        if not passes or len(found) != len(expected):
            yield f"`{image}` renders {len(found)} shell commands instead of {len(expected)} {'' if passes else output}"
            continue
        for command, wanted in zip(found, expected, strict=True):
            if (made := (calls(command, 0), calls(command, 2))) != wanted:
                yield f"`{image}`: expected the calls {wanted}, but got {made}"
