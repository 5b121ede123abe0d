"""The tables and the chart of the results."""

import statistics

from bench.scale import chart
from bench.scale.clusters import CLIENTS_PER_NODE, DIRECTORIES, KEYS, VALUE_BYTES
from bench.scale.results import LARGE, LAYOUTS, SMALL, WORKLOADS, Results, Turn
from harness import programs, report
from harness.system import Failed

CAUCUS_CURVE, ETCD_CURVE = (SMALL, "6", LARGE), ("etcd-3", "etcd-5")

PAGE = programs.ROOT / "docs/reference/benchmarks.md"
IMAGE = programs.ROOT / "docs/images/scale.svg"
FIGURE = "Operations per CPU second of the busiest node"


def table(results: Results) -> list[list[str]]:
    lines = [["workload and layout", "ops per CPU s of the busiest node", "ratio to 3 Caucus nodes", "CPU µs/op, all nodes",
              "busiest to median node", "busiest node", "errors"]]
    for workload in WORKLOADS:
        for name in results.layouts():
            turns, ratio = results.rounds(name, workload), results.ratio(name, workload)
            skew = statistics.median(max(turn.cpu_s) / statistics.median(turn.cpu_s) for turn in turns)
            roles = [turn.busiest() for turn in turns]
            role = statistics.mode(roles)
            lines.append([
                f"{workload}: {LAYOUTS[name].title}", f"{round(results.capacity(name, workload), -2):,.0f}",
                f"{ratio:.2f} ×" if ratio else "-", f"{statistics.median(turn.cpu_us() for turn in turns):.0f}",
                f"{skew:.2f} ×", role if len(set(roles)) == 1 else f"{role} ({roles.count(role)} of {len(roles)} rounds)",
                str(sum(turn.errors for turn in turns))])
    return lines


def oracle_table(results: Results) -> list[list[str]]:
    """Only a node without other roles shows the cost of the oracle."""
    lines = []
    for workload in WORKLOADS:
        costs = [(1e6 * turn.cpu_s[turn.leader] / turn.oracle_requests, turn.oracle_requests / turn.operations)
                 for turn in results.rounds("dedicated", workload) if turn.leader is not None and turn.oracle_requests]
        if costs:
            cpu_us, requests = map(statistics.median, zip(*costs, strict=True))
            lines.append([workload, f"{cpu_us:.1f}", f"{requests:.3f}"])
    header = ["oracle on a dedicated node", "CPU µs per oracle request", "oracle requests per operation"]
    return [header, *lines] if lines else []


def profile_table(turns: list[Turn]) -> list[list[str]]:
    if not turns:
        return []
    return [["CPU µs/op, all nodes", *(f"{turn.workload}, {turn.layout} nodes" for turn in turns)],
            *([part, *(f"{turn.shares[part] * turn.cpu_us():.1f}" for turn in turns)] for part in turns[0].shares),
            ["total", *(f"{turn.cpu_us():.1f}" for turn in turns)]]


def conditions(results: Results) -> str:
    idle_cores = statistics.median(turn.idle_cores for turn in results.turns)
    return (f"{report.conditions(results.run)}\n"
            f"Each figure is the median of {results.run['rounds']} round(s) of {results.run['seconds']} s, with "
            f"{CLIENTS_PER_NODE} clients per serving node and {KEYS:,} keys of {VALUE_BYTES} bytes in\n"
            f"{DIRECTORIES:,} directories. During a turn, the idle clusters together used {idle_cores:.2f} cores.")


def curves(results: Results, workload: str) -> list[chart.Line]:
    caucus, etcd = ([(len(LAYOUTS[name].nodes), results.capacity(name, workload)) for name in names]
                    for names in (CAUCUS_CURVE, ETCD_CURVE))
    per_node = caucus[0][1] / caucus[0][0]
    return [chart.Line("linear ideal", chart.GREY, [(nodes, nodes * per_node) for nodes, _ in caucus], is_dashed=True),
            chart.Line("Caucus", chart.BLUE, caucus), chart.Line("etcd", chart.ORANGE, etcd)]


def require_writable(layouts: list[str]) -> None:
    if missing := [name for name in (*CAUCUS_CURVE, *ETCD_CURVE) if name not in layouts]:
        raise Failed(f"--write also requires the layouts {', '.join(missing)}")
    page, (begin, end) = PAGE.read_text("utf-8"), report.markers("scale")
    if begin not in page or end not in page:
        raise Failed(f"--write requires the lines `{begin}` and `{end}` in {PAGE}")


def write(results: Results) -> None:
    panels = {f"{workload}s": curves(results, workload) for workload in WORKLOADS}
    IMAGE.write_text(chart.svg(panels, "nodes", FIGURE), "utf-8")
    image = f"![{FIGURE}, by cluster size](../{IMAGE.parent.name}/{IMAGE.name})"
    tables = [report.markdown(lines) for lines in (table(results), oracle_table(results)) if lines]
    report.write_section(PAGE, "scale", conditions(results), image, *tables)
