//! One frame of `caucus top`.

use caucus_http_types::activity::{
    Busy, ClusterTraffic, MissingReason, TrafficRates, UserLoad, UserLoads,
};
use console::truncate_str;

use crate::clock::unix_ms;
use crate::endpoints::Error;
use crate::terminal::CellFormat::{Bytes, Count, ErrorRate, Latency, Name, Rate, Seconds, Status};
use crate::terminal::{Column, Screen, Tone, cell, units};

/// The lines of a frame that are not rows of nodes or hot spots.
const FIXED_LINES: usize = 14;

/// A protocol, a node, or a node that did not respond.
#[derive(Default)]
struct TrafficRow {
    protocol: &'static str,
    node: Option<u32>,
    name: Option<String>,
    rates: Option<TrafficRates>,
    uptime_s: Option<u64>,
    reason: MissingReason,
}

const TRAFFIC: &[Column<TrafficRow>] = &[
    ("Protocol", |it| cell(it.protocol), Name),
    ("Node", |it| cell(it.node), Name),
    ("Name", |it| cell(&it.name), Name),
    (
        "Requests/s",
        |it| cell(it.rates.map(|it| it.requests_per_s)),
        Rate,
    ),
    (
        "Errors/s",
        |it| cell(it.rates.map(|it| it.errors_per_s)),
        ErrorRate,
    ),
    ("p50", |it| cell(it.rates.map(|it| it.p50_ms)), Latency),
    ("p99", |it| cell(it.rates.map(|it| it.p99_ms)), Latency),
    ("Uptime", |it| cell(it.uptime_s), Seconds),
    ("No data", |it| cell(&it.reason), Status),
];

const LOAD: &[Column<Busy>] = &[
    ("Vnode", |it| cell(it.vnode), Name),
    ("Group", |it| cell(it.group), Name),
    ("Requests/s", |it| cell(it.requests_per_s), Rate),
    ("Reads/s", |it| cell(it.reads_per_s), Rate),
    ("Writes/s", |it| cell(it.writes_per_s), Rate),
    ("Size", |it| cell(it.bytes), Bytes),
    ("Directory", |it| cell(it.directory.to_string()), Name),
    ("Key", |it| cell(it.key.to_string()), Name),
];

const USERS: &[Column<UserLoad>] = &[
    ("User", |it| cell(&it.user), Name),
    ("Req/s", |it| cell(it.requests_per_s), Rate),
    ("Bytes/s", |it| cell(it.bytes_per_s), Bytes),
    ("Scanned/s", |it| cell(it.scanned_bytes_per_s), Bytes),
    ("Waits/s", |it| cell(it.waits_per_s), Rate),
    ("Refused/s", |it| cell(it.refusals_per_s), ErrorRate),
    ("Conns", |it| cell(it.connections), Count),
    ("Watches", |it| cell(it.watches), Count),
];

/// The lower half of a frame.
pub(super) enum Ranking {
    HotSpots(Vec<Busy>),
    Users(UserLoads),
}

/// The responses for one frame. Either may fail without the other.
pub(super) struct TopSample {
    pub(super) traffic: Result<ClusterTraffic, Error>,
    pub(super) load: Result<Ranking, Error>,
}

impl TopSample {
    /// Draws the frame. A live view has a `height`, which the nodes share with the hot spots.
    pub(super) fn draw(&self, screen: &mut Screen, endpoint: &str, height: Option<usize>) {
        let how_to_exit = height.map_or("", |_| "  Ctrl-C exits");
        screen.span(Tone::Title, endpoint);
        screen.line(
            Tone::Faint,
            &format!("  {}{how_to_exit}", units::timestamp(unix_ms())),
        );
        match &self.traffic {
            Ok(traffic) => {
                draw_totals(screen, traffic);
                draw_nodes(
                    screen,
                    traffic,
                    height.map_or(usize::MAX, |rows| {
                        (rows.saturating_sub(FIXED_LINES) / 2).max(3)
                    }),
                );
            }
            Err(error) => screen.paragraph(Tone::Bad, &format!("Traffic is unavailable: {error}")),
        }
        screen.gap();
        match &self.load {
            Ok(Ranking::Users(usage)) => draw_users(screen, usage),
            Ok(Ranking::HotSpots(rows)) if rows.is_empty() => {
                screen.line(Tone::Normal, "The latest sample contains no hot spots.")
            }
            Ok(Ranking::HotSpots(rows)) => screen.table(rows, LOAD),
            Err(error) => {
                screen.paragraph(Tone::Bad, &format!("Hot spots are unavailable: {error}"))
            }
        }
    }
}

fn draw_users(screen: &mut Screen, usage: &UserLoads) {
    let missing = usage.missing.len() as u64;
    if missing > 0 {
        let nodes = units::counted(missing, "node");
        screen.line(Tone::Bad, &format!("The usage of {nodes} is missing."));
    }
    if usage.others_hidden {
        screen.line(
            Tone::Faint,
            "The usage of other users requires the admin privilege.",
        );
    }
    match &usage.users[..] {
        [] => screen.line(
            Tone::Normal,
            "The latest sample contains no authenticated users.",
        ),
        rows => screen.table(rows, USERS),
    }
}

fn draw_totals(screen: &mut Screen, traffic: &ClusterTraffic) {
    let history = Vec::from_iter(traffic.history.iter().map(|step| step.total.requests_per_s));
    let peak = history.iter().copied().fold(0.0, f64::max);
    if peak > 0.0 {
        let bars = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
        let chart: String = history
            .iter()
            .map(|rate| bars[(rate / peak * 7.0).round() as usize])
            .collect();
        screen.span(Tone::Good, &chart);
        screen.line(
            Tone::Faint,
            &format!("  5-minute peak: {} requests/s", units::rate(peak)),
        );
    }
    let rows = [
        ("http", traffic.current.http),
        ("etcd", traffic.current.etcd),
        ("zookeeper", traffic.current.zookeeper),
        ("total", traffic.current.total),
    ];
    let rows = rows.map(|(protocol, rates)| TrafficRow {
        protocol,
        rates: Some(rates),
        ..TrafficRow::default()
    });
    screen.gap();
    screen.table(&rows, TRAFFIC);
}

/// Draws the nodes in ID order. If they do not fit, the unresponsive and the busiest ones are kept.
fn draw_nodes(screen: &mut Screen, traffic: &ClusterTraffic, rows_max: usize) {
    let missing = traffic.missing.iter().map(|it| TrafficRow {
        node: Some(it.node),
        name: it.name.clone(),
        reason: it.reason.clone(),
        ..TrafficRow::default()
    });
    let mut busiest = Vec::from_iter(&traffic.nodes);
    busiest.sort_by(|a, b| {
        f64::total_cmp(
            &b.current.total.requests_per_s,
            &a.current.total.requests_per_s,
        )
    });
    let busiest = busiest.into_iter().map(|it| TrafficRow {
        node: Some(it.node),
        name: it.name.clone(),
        rates: Some(it.current.total),
        uptime_s: Some(it.uptime_s),
        ..TrafficRow::default()
    });
    let mut nodes = Vec::from_iter(missing.chain(busiest));
    let hidden = nodes.len().saturating_sub(rows_max);
    nodes.truncate(rows_max);
    nodes.sort_by_key(|row| row.node);
    screen.gap();
    screen.table(&nodes, TRAFFIC);
    if hidden > 0 {
        screen.line(Tone::Faint, &omitted(hidden, "more node"));
    }
}

fn omitted(count: usize, noun: &str) -> String {
    format!(
        "The option --once shows {}.",
        units::counted(count as u64, noun)
    )
}

/// Returns the sequences that overwrite the previous frame. The last row and column stay free, so nothing wraps or scrolls.
pub(super) fn redraw(screen: &Screen, rows: usize, columns: usize) -> String {
    let mut lines: Vec<String> = screen.text().lines().map(str::to_owned).collect();
    if lines.len() >= rows {
        let hidden = lines.drain(rows.saturating_sub(2)..).count();
        lines.push(omitted(hidden, "more line"));
    }
    let lines = lines
        .iter()
        .map(|line| truncate_str(line, columns.max(2) - 1, "…") + "\x1b[K\n");
    format!("\x1b[H{}\x1b[J", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::endpoints::Problem;

    fn refused(code: &str) -> Result<Value, Error> {
        Err(Error::Refused(Problem {
            code: code.to_owned(),
            ..Problem::default()
        }))
    }

    fn frame(traffic: Result<Value, Error>, load: Result<Value, Error>) -> String {
        let mut screen = Screen::of_width(80);
        let traffic = traffic.map(|it| serde_json::from_value(it).unwrap());
        let load = load.map(|it| match it.is_array() {
            true => Ranking::HotSpots(serde_json::from_value(it).unwrap()),
            false => Ranking::Users(serde_json::from_value(it).unwrap()),
        });
        TopSample { traffic, load }.draw(&mut screen, "http://a", Some(24));
        redraw(&screen, 24, 80)
    }

    #[test]
    fn each_half_of_a_frame_works_without_the_other() {
        let without_traffic = frame(
            refused("unavailable"),
            Ok(json!([{"group": 1, "reads_per_s": 1234.0}])),
        );
        assert!(
            without_traffic.contains("Traffic is unavailable") && without_traffic.contains("1,234"),
            "{without_traffic}"
        );
        let outage = frame(
            Ok(json!({"current": {"total": {"p99_ms": 2500}}})),
            refused("unavailable"),
        );
        assert!(
            outage.contains("2.5 s") && outage.contains("Hot spots are unavailable"),
            "{outage}"
        );
    }

    #[test]
    fn a_frame_of_users_reports_what_it_omits() {
        let users = json!([{"user": "ann", "scanned_bytes_per_s": 2048}]);
        let usage = json!({"users": users, "others_hidden": true, "missing": [{"node": 2}]});
        let shown = frame(Ok(json!({})), Ok(usage));
        for expected in ["ann ", "2.0 KiB", "1 node is missing", "admin privilege"] {
            assert!(shown.contains(expected), "{expected}: {shown}");
        }
    }

    #[test]
    fn a_large_cluster_fits_the_terminal() {
        let nodes: Value = (1..100)
            .map(|id| json!({"node": id, "current": {"total": {"requests_per_s": id}}}))
            .collect();
        let traffic = json!({"nodes": nodes, "missing": [{"node": 100, "reason": "timeout"}]});
        let shown = frame(
            Ok(traffic),
            Ok(vec![json!({"key": "東".repeat(99)}); 50].into()),
        );
        assert_eq!(shown.matches('\n').count(), 23);
        assert!(
            shown
                .lines()
                .all(|line| console::measure_text_width(line) < 80)
        );
        for expected in ["timeout", "99.0", "95 more nodes", "東…", "more lines"] {
            assert!(shown.contains(expected), "{expected}: {shown}");
        }
    }
}
