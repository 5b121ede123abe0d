"""Tables for the terminal, for the pages under docs/ and for tests/bench/README.md."""

import dataclasses
import pathlib
from collections.abc import Sequence
from typing import Any

from targets import Measurement, Results, Row, ratio

BEGIN = "<!-- compare: begin (written by tests/bench/compare --write) -->"
END = "<!-- compare: end -->"
DISTURBED_CORES = 0.2
TITLE = "# Benchmarks\n\n"


@dataclasses.dataclass
class Figure:
    """A measured value. Its bound, such as `≤ 2`, applies to the ratio to the baseline if `is_ratio`, else to the value."""

    what: str
    unit: str
    value: float | None
    bound: str = ""
    is_ratio: bool = False
    baseline: float | None = None

    def judged(self) -> float | None:
        return ratio(self.value, self.baseline) if self.is_ratio else self.value

    def verdict(self) -> str:
        if not self.bound:
            return ""
        sign, limit = self.bound.split()
        return Row(self.what, self.judged(), float(limit), sign == "≥", "").verdict()

    def is_unmet(self) -> bool:
        return self.verdict() not in ("", "reached")

    def cells(self) -> list[str]:
        def text(number: float | None, unit: str) -> str:
            if number is None:
                return "-"
            digits = 0 if number >= 100 or isinstance(number, int) else 1 if number >= 10 else 2
            return f"{number:,.{digits}f} {unit}".replace(" /", "/").strip()

        bound = self.bound and f"{self.bound} {'×' if self.is_ratio else self.unit}".strip()
        return [self.what, text(self.value, self.unit), text(self.baseline, self.unit),
                text(self.judged() if self.is_ratio else None, "×"), bound, self.verdict()]


def figure_table(figures: list[Figure], value: str = "Caucus", baseline: str = "baseline") -> list[list[str]]:
    return [["figure", value, baseline, "ratio", "bound", ""], *(figure.cells() for figure in figures)]


def conditions(run: dict[str, Any], settings: Sequence[str] = ()) -> str:
    """The sentences that precede a generated table."""
    versions = ", ".join(f"{name} {version}" for name, version in run["versions"].items())
    changed = f"\nThe nodes ran with `{'`, `'.join(settings)}`." if settings else ""
    return (f"The run of {run['date']} used {versions}. Servers and clients shared {run['cores']} cores,\n"
            f"{run['memory_gib']} GiB of memory and one disk, on which a synced 4 KiB write takes "
            f"{run['sync_ms_p50']:.2f} ms at the median.{changed}")


def write_table(path: pathlib.Path, name: str, introduction: str, table: list[list[str]]) -> None:
    """Replaces the generated section with this name in a page."""
    begin, end = f"<!-- {name}: begin (written by --write) -->", f"<!-- {name}: end -->"
    write_section(path, f"{begin}\n\n{introduction}\n\n{markdown(table)}\n\n{end}", begin, end)


def disturbance(report: Measurement) -> float:
    """Cores that neither the servers nor the load generator used."""
    cores: float = (report.get("servers") or {}).get("others_cpu_s", 0) / report["duration_s"]
    return cores


def measured_table(results: Results) -> list[list[str]]:
    """Returns a table with one row per measurement."""
    lines = [["system / workload", "clients", "ops/s", "p50 ms", "p99 ms", "errors",
              "server CPU µs/op", "peak RSS MiB", "other CPU"]]
    for name, report in results.items():
        if "latency_us" not in report:
            continue
        latency, servers = report["latency_us"], report.get("servers") or {}
        lines.append([
            name, str(report["clients"]), f"{report['operations_per_s']:,.0f}",
            f"{latency['p50'] / 1000:.1f}", f"{latency['p99'] / 1000:.1f}", str(report["errors"]),
            f"{servers.get('cpu_us_per_operation', 0):.0f}",
            f"{servers.get('rss_bytes_max', 0) / (1 << 20):.0f}",
            f"{disturbance(report):.2f}"])
    return lines


def target_table(rows: list[Row]) -> list[list[str]]:
    """Returns a table with one row per target."""
    lines = [["target", "measured", "bound", ""]]
    return lines + [[row.what, row.value_text(), row.bound_text(), row.verdict()] for row in rows]


def summary_table(rows: list[Row]) -> list[list[str]]:
    """The measured figures, without the project's targets."""
    return [["figure", "measured"], *([row.what, row.value_text()] for row in rows)]


def profile_table(results: Results) -> list[list[str]]:
    """Returns a table with one row per component and one column per workload, or an empty one without profiles."""
    columns = {name: result["shares"] for name, result in results.items() if "shares" in result}
    parts = dict.fromkeys(part for shares in columns.values() for part in shares)
    lines = [[part, *(f"{100 * shares[part]:.0f}" for shares in columns.values())] for part in parts]
    return [["% of all cores", *columns], *lines] if lines else []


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


def section(run: dict[str, Any], results: Results, rows: list[Row]) -> str:
    """The generated part of docs/reference/benchmarks.md."""
    versions = ", ".join(f"{name} {version}" for name, version in run["versions"].items())
    how = f"""\
| | |
| --- | --- |
| versions | {versions}, on {run["date"]} |
| machine | {run["cores"]} cores and {run["memory_gib"]} GiB of memory for the servers and the load generator together |
| disk | a synced 4 KiB write takes {run["sync_ms_p50"]:.2f} ms at the median, {run["sync_ms_p99"]:.2f} ms at p99 |
| servers | three nodes on loopback, all systems running and loaded in turns, each with its default durability |
| clients | {run["clients"]} closed loops over {run["keys"]} keys with values of {run["value_bytes"]} bytes by default |
| connections | one per client for HTTP and ZooKeeper; {run["grpc_connections"]} shared by all clients for gRPC |
| time | {run["duration_s"]} s measured after {run["warmup_s"]} s of warm-up; the median of {run["rounds"]} round(s) |
| measured only once | leases, memory, groups and profiles |
| reads | linearizable in etcd and Caucus; served from the connected server's local state in ZooKeeper |"""
    summary, measurements = markdown(summary_table(rows)), markdown(measured_table(results))
    return f"{BEGIN}\n\n{how}\n\n### Summary\n\n{summary}\n\n### Measurements\n\n{measurements}\n\n{END}"


def profile_section(profiles: list[list[str]]) -> str:
    """The generated part of tests/bench/README.md."""
    return f"{BEGIN}\n\n{markdown(profiles)}\n\n{END}"


def write_section(path: pathlib.Path, text: str, begin: str = BEGIN, end: str = END) -> None:
    """Replaces the generated part, or appends it to a file that has none."""
    old = path.read_text("utf-8") if path.exists() else TITLE
    if begin in old and end in old:
        before, rest = old.split(begin, 1)
        new = before + text + rest.split(end, 1)[1]
    else:
        new = old.rstrip("\n") + "\n\n" + text + "\n"
    path.write_text(new, "utf-8")
