"""Writes the generated sections of the benchmarks page.

Invariant: a section comes from the binary and the processor that the section `build` names, unless its first sentence names
another release or machine. Only the section `build` names a commit.
"""

import hashlib
import pathlib
import re
from collections.abc import Sequence
from typing import Any

from lib.pyharness import machine, programs, report
from lib.pyharness.system import Failed

PAGE = programs.ROOT / "docs/reference/benchmarks.md"
SECTIONS = ("build", "compare", "everyday", "large", "kubernetes", "latency", "scale", "partial", "tenfold")
CURRENT_BUILD = "Unless a section names another build, its figures come from\n"
OTHER_BUILD = "Measured with "
# Matches the result of `build`.
BUILD = re.compile(r"(?P<development>a development build of )?Caucus (?P<release>\S+) \(commit .*?\) on (?P<machine>.*\))")


def sha256(program: pathlib.Path) -> str:
    with program.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def fields(text: str) -> dict[str, str]:
    return dict(re.findall(r"^([^:\n]+): +(.*)$", text, re.MULTILINE))


def build(binary: pathlib.Path) -> str:
    """Identifies a binary and this machine. The commit is the binary's own, which can differ from the checkout's."""
    version = fields(programs.asked([str(binary), "version"]))
    processor = fields(programs.asked(["env", "LC_ALL=C", "lscpu"])).get("Model name", "unknown processor")
    kind = "a development build of " * ("build" in version)
    return (f"{kind}Caucus {version.get('release', '?')} (commit {version.get('commit', 'unknown')}, "
            f"SHA-256 `{sha256(binary)[:12]}`) on {machine.cores()} cores ({processor})")


def content(section: str) -> str:
    begin, end = report.markers(section)
    return PAGE.read_text("utf-8").partition(begin)[2].partition(end)[0].strip()


def outdated(measured_build: str) -> list[str]:
    """The sections with figures of another build that they do not name."""
    if measured_build in content("build"):
        return []
    return [section for section in SECTIONS if content(section) and not content(section).startswith(OTHER_BUILD)]


def require_same_build(measured_build: str | None) -> None:
    if not measured_build:
        raise Failed("--write does not mix builds: the saved results do not name theirs; measure them again")
    if sections := outdated(measured_build):
        raise Failed(f"--write does not mix builds: the manual's sections {', '.join(sections)} do not come from "
                     f"{measured_build}; `compare --write --new-build` labels them with their own build")


def label(previous_build: str, measured_build: str) -> str:
    """Names the release and the machine of the previous build, without its commit."""
    previous, measured = BUILD.search(previous_build), BUILD.search(measured_build)
    if not previous or not measured:
        raise Failed(f"the section `build` of {PAGE} names no build; restore that section from git")
    kind = previous["development"] or ("an earlier build of " if previous["release"] == measured["release"] else "release ")
    return f"{OTHER_BUILD}{kind}{previous['release']} on {previous['machine']}."


def label_other_builds(measured_build: str) -> None:
    """Moves the name of the previous build into each of its sections."""
    if not (sections := outdated(measured_build)):
        return
    sentence = label(content("build"), measured_build)
    for section in sections:
        report.write_section(PAGE, section, *([] if section == "build" else [sentence, content(section)]))


def settings(changed: Sequence[str]) -> str:
    return f"The nodes ran with `{'`, `'.join(changed)}`." if changed else ""


def write(run: dict[str, Any], section: str, *paragraphs: str) -> None:
    """`run` is the result of `machine.hardware`, with the key `build`."""
    require_same_build(run.get("build"))
    if not content("build"):
        report.write_section(PAGE, "build", (
            f"{CURRENT_BUILD}{run['build']}.\nServers and clients shared those cores, {run['memory_gib']} GiB of memory "
            f"and one disk, on which a synced 4 KiB write takes {run['sync_ms_p50']:.2f} ms at the median."))
    report.write_section(PAGE, section, *filter(None, paragraphs))
