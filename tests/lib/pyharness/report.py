"""Tables for the terminal, and the generated sections of pages."""

import pathlib
from typing import Any


def conditions(run: dict[str, Any]) -> str:
    """Describes the versions and the machine of a run, for the terminal."""
    versions = ", ".join(f"{name} {version}" for name, version in run["versions"].items())
    return (f"The run of {run['date']} used {versions}. Servers and clients shared {run['cores']} cores,\n"
            f"{run['memory_gib']} GiB of memory and one disk, on which a synced 4 KiB write takes "
            f"{run['sync_ms_p50']:.2f} ms at the median.")


def plain(lines: list[list[str]]) -> str:
    """Formats a table for a terminal, with the first column left-aligned and the others right-aligned."""
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    padded = [[cell.ljust(width) if i == 0 else cell.rjust(width)
               for i, (cell, width) in enumerate(zip(line, widths, strict=True))] for line in lines]
    return "\n".join("  ".join(line).rstrip() for line in padded)


def markdown(lines: list[list[str]]) -> str:
    """Formats a table as Markdown."""
    rule = ["---"] + ["---:"] * (len(lines[0]) - 1)
    return "\n".join("| " + " | ".join(line) + " |" for line in [lines[0], rule, *lines[1:]])


def markers(name: str) -> tuple[str, str]:
    """Returns the lines that enclose a generated section."""
    return f"<!-- {name}: begin (written by --write) -->", f"<!-- {name}: end -->"


def write_section(path: pathlib.Path, name: str, *paragraphs: str) -> None:
    """Replaces the generated section with this name, or appends it to a page that has none."""
    old, (begin, end) = path.read_text("utf-8"), markers(name)
    text = "\n\n".join([begin, *paragraphs, end])
    if begin in old and end in old:
        before, rest = old.split(begin, 1)
        new = before + text + rest.split(end, 1)[1]
    else:
        new = old.rstrip("\n") + "\n\n" + text + "\n"
    path.write_text(new, "utf-8")
