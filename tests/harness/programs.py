"""Obtains the servers that Caucus is compared with from their official distributions.

The servers are cached outside the checkout, and rebuilt only when their versions change.
"""

import os
import pathlib
import re
import shutil
import subprocess
import zlib

from systems import Failed

ROOT = pathlib.Path(__file__).resolve().parents[2]
HERE = pathlib.Path(__file__).resolve().parent
CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "caucus/bench"
ETCD = "go.etcd.io/etcd/server/v3"
COREDNS = "github.com/coredns/coredns"
COPY = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies"


class Missing(Failed):
    """The program is unavailable on this machine."""


def etcd() -> pathlib.Path:
    """The newest etcd, built from its Go module."""
    return go_program("etcd", ETCD)


def coredns() -> pathlib.Path:
    """The newest CoreDNS, built from its Go module."""
    return go_program("coredns", ".")


def go_program(name: str, package: str) -> pathlib.Path:
    program = CACHE / f"{name}-{version(name)}"
    if not program.exists():
        need("go", f"required to build {name}; see tests/bench/{name}/go.mod")
        CACHE.mkdir(parents=True, exist_ok=True)
        environment = {**os.environ, "GOFLAGS": "-mod=readonly -buildvcs=false", "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"}
        made = CACHE / f"{name}-{os.getpid()}"
        run(["go", "build", "-o", str(made), package], HERE / name, environment)
        made.rename(program)
    return program


def debian_etcd() -> pathlib.Path:
    """The distribution's etcd, installed in the same way as for the tests."""
    run(["bash", "-c", ". deploy/local/lib/setup.sh && caucus_install_etcd"], ROOT, dict(os.environ))
    found = shutil.which("etcd")
    if not found:
        raise Missing("no etcd package is available")
    return pathlib.Path(found)


def zookeeper() -> pathlib.Path:
    """The directory with the newest ZooKeeper and its dependencies."""
    folder = CACHE / f"zookeeper-{version('zookeeper')}"
    if not folder.exists():
        need("java", "required to run ZooKeeper")
        need("mvn", "required to fetch ZooKeeper; see tests/bench/zookeeper/pom.xml")
        made = CACHE / f"zookeeper-{os.getpid()}"
        run(["mvn", "-q", "-B", COPY, f"-DoutputDirectory={made}"], HERE / "zookeeper", dict(os.environ))
        made.rename(folder)
    return folder


def jars(project: pathlib.Path) -> pathlib.Path:
    """The directory with the dependencies of a project's pom.xml."""
    folder = CACHE / f"{project.name}-{zlib.crc32((project / 'pom.xml').read_bytes()):08x}"
    if not folder.exists():
        need("mvn", f"required to fetch the dependencies of {project.relative_to(ROOT)}/pom.xml")
        made = CACHE / f"{project.name}-partial-{os.getpid()}"
        run(["mvn", "-q", "-B", COPY, f"-DoutputDirectory={made}"], project, dict(os.environ))
        made.rename(folder)
    return folder


def caucus() -> pathlib.Path:
    """Builds the release binary. The build is slow, so its progress is shown."""
    script = ROOT / "deploy/local/lib/build-shipped.sh"
    built = subprocess.run([script], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode:
        raise Missing(f"`deploy/local/lib/build-shipped.sh` ended with {built.returncode}")
    return pathlib.Path(built.stdout.strip())


def version(name: str) -> str:
    """Returns a system's version, from the files in this directory or from its package."""
    if name == "etcd":
        text, pattern = (HERE / "etcd/go.mod").read_text(), rf"{re.escape(ETCD)} v(\S+)"
    elif name == "coredns":
        text, pattern = (HERE / "coredns/go.mod").read_text(), rf"{re.escape(COREDNS)} v(\S+)"
    elif name == "zookeeper":
        text, pattern = (HERE / "zookeeper/pom.xml").read_text(), r"<artifactId>zookeeper</artifactId>\s*<version>(3\S+)<"
    elif name == "debian-etcd":
        text, pattern = asked(["dpkg-query", "-W", "-f", "${Version}", "etcd-server"]), r"(\S+)"
    else:
        text, pattern = asked(["git", "-C", str(ROOT), "rev-parse", "--short", "HEAD"]), r"(\S+)"
    found = re.search(pattern, text)
    return found[1] if found else "?"


def asked(command: list[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def need(program: str, why: str) -> None:
    if not shutil.which(program):
        raise Missing(f"`{program}` not found: {why}")


def run(command: list[str], folder: pathlib.Path, environment: dict[str, str]) -> None:
    """Runs a command, and shows its output only if it fails."""
    done = subprocess.run(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    if done.returncode:
        raise Missing(f"`{' '.join(command)}` ended with {done.returncode}:\n" + "\n".join(done.stdout.splitlines()[-15:]))
