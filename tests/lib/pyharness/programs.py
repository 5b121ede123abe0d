"""Runs external programs, and caches their downloads outside the checkout."""

import os
import pathlib
import shutil
import subprocess
import zlib

from lib.pyharness.system import Failed

ROOT = pathlib.Path(__file__).resolve().parents[3]
CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "caucus/bench"
COPY = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies"


class Missing(Failed):
    """The program is unavailable on this machine."""


def jars(project: pathlib.Path, version: str = "") -> pathlib.Path:
    """The directory with the dependencies of a project's pom.xml. The cache key is `version`, or else a checksum."""
    version = version or f"{zlib.crc32((project / 'pom.xml').read_bytes()):08x}"
    folder = CACHE / f"{project.name}-{version}"
    if not folder.exists():
        need("mvn", f"required to fetch the dependencies of {project.relative_to(ROOT)}/pom.xml")
        made = CACHE / f"{project.name}-partial-{os.getpid()}"
        run(["mvn", "-q", "-B", COPY, f"-DoutputDirectory={made}"], project, dict(os.environ))
        made.rename(folder)
    return folder


def commit() -> str:
    """Returns the commit of the checkout, which reports give as the version of Caucus."""
    return asked(["git", "-C", str(ROOT), "rev-parse", "--short", "HEAD"]).strip() or "?"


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
