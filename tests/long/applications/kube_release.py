"""Builds the programs of a Kubernetes release from the Go module proxy, and caches the binaries."""

import argparse
import json
import os
import pathlib
import re
import subprocess
import tempfile
from dataclasses import dataclass

from lib.pyharness import cli, programs
from lib.pyharness.machine import note

MODULE = "k8s.io/kubernetes"
RELEASE = re.compile(r"v1\.(\d+)\.\d+")


@dataclass(frozen=True)
class Release:
    binary: pathlib.Path
    version: str
    minor: int


def go(arguments: list[str], folder: pathlib.Path) -> str:
    programs.need("go", "required to build Kubernetes; --kubernetes-dir selects existing binaries")
    # Kubernetes' own builds are static, too. Fewer garbage collections make the compiler faster.
    environment = dict(os.environ, CGO_ENABLED="0", GOGC="400", GOWORK="off")
    done = subprocess.run(["go", *arguments], cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise programs.Missing(f"`go {' '.join(arguments)}` exited with {done.returncode}:\n{done.stderr[-1500:]}")
    return done.stdout


def manifest(version: str, upstream: str) -> str:
    """A module that requires Kubernetes. Its staging directories are published as separate modules, with major version 0."""
    staged = re.findall(r"(\S+) => \./staging/", upstream)
    settings = re.findall(r"^(?:go|godebug) .*$", upstream, re.MULTILINE)
    replacements = [f"replace {name} => {name} v0{version.removeprefix('v1')}" for name in staged]
    return "\n".join(["module apiserver", *settings, f"require {MODULE} {version}", *replacements, ""])


def build(version: str, program: str = "kube-apiserver") -> pathlib.Path:
    """The binary of a release. `latest` is the newest stable release."""
    programs.CACHE.mkdir(parents=True, exist_ok=True)
    if version == "latest":
        version = go(["list", "-m", "-f", "{{.Version}}", f"{MODULE}@latest"], programs.CACHE).strip()
    if not (release := RELEASE.fullmatch(version)):
        raise cli.UsageError(f"{version} is not a stable release of Kubernetes, such as v1.37.3")
    binary = programs.CACHE / f"{program}-{version.removeprefix('v')}"
    if binary.exists():
        return binary
    note(f"building {program} {version} into {binary}")
    with tempfile.TemporaryDirectory(prefix=f"{program}-partial-", dir=programs.CACHE) as directory:
        folder = pathlib.Path(directory)
        upstream = pathlib.Path(json.loads(go(["list", "-m", "-json", f"{MODULE}@{version}"], folder))["GoMod"])
        (folder / "go.mod").write_text(manifest(version, upstream.read_text()))
        stamps = {"gitVersion": version, "gitMajor": "1", "gitMinor": release[1]}
        linker = " ".join(f"-X k8s.io/component-base/version.{name}={value}" for name, value in stamps.items())
        go(["build", "-mod=mod", "-gcflags=all=-dwarf=false", f"-ldflags=-s -w {linker}", "-o", "built",
            f"{MODULE}/cmd/{program}"], folder)
        (folder / "built").rename(binary)
    return binary


def add_arguments(parser: argparse.ArgumentParser) -> None:
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--kubernetes", default="latest", metavar="VERSION",
                        help="the release to build from the Go module proxy and cache, such as v1.37.3 [latest]")
    source.add_argument("--kube-apiserver", type=cli.executable, metavar="PATH", help="an existing binary to run instead")
    source.add_argument("--kubernetes-dir", dest="kube_apiserver", type=lambda text: cli.executable(f"{text}/kube-apiserver"),
                        metavar="DIR", help="a directory with existing binaries to run instead")


def select(options: argparse.Namespace) -> Release:
    binary = options.kube_apiserver or build(options.kubernetes)
    version = programs.asked([str(binary), "--version"]).strip().removeprefix("Kubernetes ")
    if not (release := RELEASE.match(version)):
        raise programs.Missing(f"`{binary} --version` does not print a release of Kubernetes")
    return Release(binary, version, int(release[1]))


def companion(release: Release, program: str) -> pathlib.Path:
    """Another program of a release: the binary beside the API server, or else a cached build."""
    beside = release.binary.with_name(program)
    return beside if beside.exists() else build(release.version, program)
