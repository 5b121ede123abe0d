"""Tables for the terminal, for docs/benchmarks.md and for tests/bench/README.md."""

import pathlib
from typing import Any

from targets import Measurement, Results, Row

BEGIN = "<!-- compare: begin (written by tests/bench/compare --write) -->"
END = "<!-- compare: end -->"
DISTURBED_CORES = 0.2
TITLE = "# Benchmarks\n\n"


def disturbance(report: Measurement) -> float:
    """Cores that neither the servers nor the load generator used."""
    cores: float = (report.get("servers") or {}).get("others_cpu_s", 0) / report["duration_s"]
    return cores


def measured_table(results: Results) -> list[list[str]]:
    """One line a measurement."""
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


def kubernetes_table(results: Results) -> list[list[str]]:
    """One line for each system; empty unless the search has run."""
    lines = [[name, f"{result['nodes_passed']:,}", f"{result['nodes_failed']:,}" if result["nodes_failed"] else "-"]
             for name, result in results.items() if "nodes_passed" in result]
    return [["system / workload", "most nodes that passed", "fewest that failed"], *lines] if lines else []


def target_table(rows: list[Row]) -> list[list[str]]:
    """One line a target."""
    lines = [["target", "measured", "bound", ""]]
    return lines + [[row.what, row.value_text(), row.bound_text(), row.verdict()] for row in rows]


def summary_table(rows: list[Row]) -> list[list[str]]:
    """The measured figures, without the project's targets."""
    return [["figure", "measured"], *([row.what, row.value_text()] for row in rows)]


def profile_table(results: Results) -> list[list[str]]:
    """One line a part, one column a workload; nothing without profiles."""
    columns = {name: result["shares"] for name, result in results.items() if "shares" in result}
    parts = dict.fromkeys(part for shares in columns.values() for part in shares)
    lines = [[part, *(f"{100 * shares[part]:.0f}" for shares in columns.values())] for part in parts]
    return [["% of all cores", *columns], *lines] if lines else []


def plain(lines: list[list[str]]) -> str:
    """Columns for a terminal: the first to the left, the others to the right."""
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    padded = [[cell.ljust(width) if i == 0 else cell.rjust(width)
               for i, (cell, width) in enumerate(zip(line, widths, strict=True))] for line in lines]
    return "\n".join("  ".join(line).rstrip() for line in padded)


def markdown(lines: list[list[str]]) -> str:
    """The same as a Markdown table."""
    rule = ["---"] + ["---:"] * (len(lines[0]) - 1)
    return "\n".join("| " + " | ".join(line) + " |" for line in [lines[0], rule, *lines[1:]])


def section(run: dict[str, Any], results: Results, rows: list[Row]) -> str:
    """The generated part of docs/benchmarks.md."""
    versions = ", ".join(f"{name} {version}" for name, version in run["versions"].items())
    how = f"""\
| | |
| --- | --- |
| versions | {versions}, on {run["date"]} |
| machine | {run["cores"]} cores and {run["memory_gib"]} GiB of memory for the servers and the load generator together |
| disk | a synced 4 KiB write takes {run["sync_ms_p50"]:.2f} ms at the median, {run["sync_ms_p99"]:.2f} ms at p99 |
| servers | three nodes on loopback, all systems up and under load in turns, each with its default durability |
| clients | {run["clients"]} closed loops over {run["keys"]} keys with values of {run["value_bytes"]} bytes by default |
| connections | one a client over HTTP and for ZooKeeper; {run["grpc_connections"]} for all over gRPC |
| time | {run["duration_s"]} s measured after {run["warmup_s"]} s of warm-up; the median of {run["rounds"]} round(s) |
| once | leases, memory, groups and profiles |
| reads | linearizable in etcd and Caucus; in ZooKeeper what the session's server has |"""
    summary, measurements = markdown(summary_table(rows)), markdown(measured_table(results))
    if sizes := kubernetes_table(results):
        measurements += f"\n\n{markdown(sizes)}"
    return f"{BEGIN}\n\n{how}\n\n### Summary\n\n{summary}\n\n### Measurements\n\n{measurements}\n\n{END}"


def profile_section(profiles: list[list[str]]) -> str:
    """The generated part of tests/bench/README.md."""
    return f"{BEGIN}\n\n{markdown(profiles)}\n\n{END}"


def write_section(path: pathlib.Path, text: str) -> None:
    """Replaces the generated part, or appends it to a file that has none."""
    old = path.read_text("utf-8") if path.exists() else TITLE
    if BEGIN in old and END in old:
        before, rest = old.split(BEGIN, 1)
        new = before + text + rest.split(END, 1)[1]
    else:
        new = old.rstrip("\n") + "\n\n" + text + "\n"
    path.write_text(new, "utf-8")
