"""Obtains the servers that the benchmarks run. All except Caucus come from their official distributions.

The servers are cached outside the checkout, and rebuilt only when their versions change.
"""

import os
import pathlib
import re
import subprocess
import zlib

from lib.pyharness.programs import CACHE, ROOT, Missing, asked, commit, jars, need, run

HERE = pathlib.Path(__file__).resolve().parent
ETCD = "go.etcd.io/etcd/server/v3"
COREDNS = "github.com/coredns/coredns"


def etcd() -> pathlib.Path:
    """The newest etcd, built from its Go module unless `tests/long/follow-etcd` has built that version."""
    built = CACHE.parent / f"etcd-v{version('etcd')}/etcd"
    return built if built.exists() else go_program("etcd", ETCD)


def coredns() -> pathlib.Path:
    """The newest CoreDNS, built from its Go module."""
    return go_program("coredns", ".")


def fleet() -> pathlib.Path:
    """The clients of the benchmark `overload` and of a fleet's day, which are rebuilt when their source changes."""
    source = b"".join(path.read_bytes() for path in sorted(HERE.glob("etcd/fleet/*.go")))
    return go_program("etcd", "./fleet", f"-fleet-{zlib.crc32(source):08x}")


def go_program(name: str, package: str, suffix: str = "") -> pathlib.Path:
    program = CACHE / f"{name}-{version(name)}{suffix}"
    if not program.exists():
        need("go", f"required to build {name}; see tests/bench/{name}/go.mod")
        CACHE.mkdir(parents=True, exist_ok=True)
        environment = {**os.environ, "GOFLAGS": "-mod=readonly -buildvcs=false", "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"}
        made = CACHE / f"{name}-{os.getpid()}"
        run(["go", "build", "-o", str(made), package], HERE / name, environment)
        made.rename(program)
    return program


def debian_etcd() -> pathlib.Path:
    return debian_program("etcd", "etcd-server")


def debian_program(program: str, package: str) -> pathlib.Path:
    """A program of the distribution, installed in the same way as for the tests."""
    # With any other profile, the setup compiles RocksDB.
    script = ("caucus_profile=shipped && . deploy/local/lib/setup.sh && . deploy/local/lib/test-tools.sh"
              f" && caucus_unpack {program} {package} && command -v {program}")
    found = subprocess.run(["bash", "-c", script], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if found.returncode:
        raise Missing(f"the package {package} is not available")
    return pathlib.Path(found.stdout.strip())


def zookeeper() -> pathlib.Path:
    """The directory with the newest ZooKeeper and its dependencies."""
    need("java", "required to run ZooKeeper")
    return jars(HERE / "zookeeper", version("zookeeper"))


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
        return commit()
    found = re.search(pattern, text)
    return found[1] if found else "?"
