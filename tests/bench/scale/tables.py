"""The tables and the chart of the results."""

import statistics

from bench import publish
from bench.scale import chart
from bench.scale.clusters import CLIENTS_PER_NODE, DIRECTORIES, KEYS, VALUE_BYTES
from bench.scale.quotas import SHARE
from bench.scale.results import CLIENTS, CONTROL, LARGE, LAYOUTS, SMALL, WORKLOADS, Results, Series, Turn
from lib.pyharness import programs, report
from lib.pyharness.system import Failed

CAUCUS_CURVE, ETCD_CURVE = (SMALL, "6", LARGE), ("etcd-3", "etcd-5")

IMAGE = programs.ROOT / "docs/images/scale.svg"
FIGURE = "Operations per CPU second of the busiest node"
UNITS = {"cpu": "ops per CPU s of the busiest node", "quota": f"ops/s with {SHARE:g} cores per node"}


def times(ratio: float | None) -> str:
    return f"{ratio:.2f} ×" if ratio else "-"


def summary(results: Results, method: str) -> list[list[str]]:
    """One row per load, with the capacity of each layout."""
    def cells(series: Series) -> list[str]:
        capacities = [results.capacity(name, series) for name in results.layouts()]
        return [series.title(), *(f"{round(one, -2 if one >= 10_000 else -1):,.0f}" if one else "-" for one in capacities),
                times(results.ratio(LARGE, series)), times(results.growth(series))]

    lines = [cells(series) for series in results.series() if series.method == method]
    header = [UNITS[method], *(LAYOUTS[name].title for name in results.layouts()), "3 → 12 nodes", "relative to the control"]
    return [header, *lines] if lines else []


def details(results: Results) -> list[list[str]]:
    lines = [["method, load and layout", "CPU µs/op, all nodes", "cores of the busiest node", "busiest to median node",
              "busiest node", "errors"]]
    for series in results.series():
        for name in results.layouts():
            if not (turns := results.rounds(name, series)):
                continue
            skew = statistics.median(turn.busiest_cores() / statistics.median(turn.cores) for turn in turns)
            roles = [turn.busiest() for turn in turns]
            role = statistics.mode(roles)
            lines.append([
                f"{series.method}: {series.title()}: {LAYOUTS[name].title}",
                f"{statistics.median(turn.cpu_us() for turn in turns):.0f}",
                f"{statistics.median(turn.busiest_cores() for turn in turns):.2f}", times(skew),
                role if len(set(roles)) == 1 else f"{role} ({roles.count(role)} of {len(roles)} rounds)",
                str(sum(turn.errors for turn in turns))])
    return lines


def oracle_table(results: Results) -> list[list[str]]:
    """Only a node without other roles shows the cost of the oracle."""
    lines = []
    for workload in WORKLOADS:
        turns = results.rounds("dedicated", Series("cpu", workload, "grpc"))
        costs = [(1e6 * turn.cores[turn.leaders[0]] / rate, rate / turn.operations_per_s)
                 for turn in turns if turn.leaders and (rate := turn.oracle_requests_per_s)]
        if costs:
            cpu_us, requests = map(statistics.median, zip(*costs, strict=True))
            lines.append([workload, f"{cpu_us:.1f}", f"{requests:.3f}"])
    header = ["oracle on a dedicated node", "CPU µs per oracle request", "oracle requests per operation"]
    return [header, *lines] if lines else []


def published(results: Results) -> list[list[list[str]]]:
    return [lines for lines in (summary(results, "cpu"), summary(results, "quota"), oracle_table(results)) if lines]


def profile_table(turns: list[Turn]) -> list[list[str]]:
    if not turns:
        return []
    return [["CPU µs/op, all nodes", *(f"{turn.series.title()}, {turn.layout} nodes" for turn in turns)],
            *([part, *(f"{turn.shares[part] * turn.cpu_us():.1f}" for turn in turns)] for part in turns[0].shares),
            ["total", *(f"{turn.cpu_us():.1f}" for turn in turns)]]


def conditions(results: Results) -> str:
    idle_cores, rounds = statistics.median(turn.idle_cores for turn in results.turns), results.run["rounds"]
    quotas = f" or of {rounds['quota']} under quotas," * any(turn.series.method == "quota" for turn in results.turns)
    return (f"Each figure is the median of {rounds['cpu']} round(s) of {results.run['seconds']} s,{quotas} "
            f"with {CLIENTS_PER_NODE} clients per serving node and {KEYS:,} keys of\n{VALUE_BYTES} bytes in "
            f"{DIRECTORIES:,} directories. During a turn, the idle clusters together used {idle_cores:.2f} cores.")


def curves(results: Results, workload: str) -> list[chart.Line]:
    def points(client: str, names: tuple[str, ...]) -> list[tuple[float, float]]:
        series = Series("cpu", workload, client)
        return [(LAYOUTS[name].size(), capacity) for name in names if (capacity := results.capacity(name, series))]

    lines = [chart.Line("control, hints", chart.GREY, points("hints", (SMALL, CONTROL)), is_dashed=True),
             chart.Line(CLIENTS["hints"], chart.GREEN, points("hints", CAUCUS_CURVE)),
             chart.Line(CLIENTS["http"], chart.PURPLE, points("http", CAUCUS_CURVE)),
             chart.Line(CLIENTS["grpc"], chart.BLUE, points("grpc", CAUCUS_CURVE)),
             chart.Line("etcd", chart.ORANGE, points("grpc", ETCD_CURVE))]
    return [line for line in lines if line.points]


def require_writable(layouts: list[str], series: list[Series]) -> None:
    if missing := [name for name in (SMALL, LARGE, CONTROL) if name not in layouts]:
        raise Failed(f"--write also requires the layouts {', '.join(missing)}")
    if any(Series("cpu", workload, "hints") not in series for workload in WORKLOADS):
        raise Failed("--write requires the method cpu, the client hints and both workloads")
    page, (begin, end) = publish.PAGE.read_text("utf-8"), report.markers("scale")
    if begin not in page or end not in page:
        raise Failed(f"--write requires the lines `{begin}` and `{end}` in {publish.PAGE}")


def write(results: Results) -> None:
    panels = {f"{workload}s": curves(results, workload) for workload in WORKLOADS}
    IMAGE.write_text(chart.svg(panels, "nodes", FIGURE), "utf-8")
    image = f"![{FIGURE}, by cluster size](../{IMAGE.parent.name}/{IMAGE.name})"
    publish.write(results.run, "scale", conditions(results), image, *map(report.markdown, published(results)))
