//! `caucus events`: the timeline of a cluster.

use std::collections::HashMap;
use std::time::Duration;

use caucus_http_types::Json;
use caucus_http_types::activity::{ClusterEvents, MissingNode};
use serde_json::value::RawValue;

use crate::client_args::ClientArgs;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::output::{OutputFormat, print_bytes};
use crate::request::{Query, get};
use crate::terminal::{self, Screen, Tone, escape_line, units};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The overlap of consecutive polls, which covers clock skew and briefly unreachable nodes.
const OVERLAP_MS: u64 = 300_000;
/// The most events that a response can contain.
const EVENTS_MAX: u16 = 10_000;

/// Options of `caucus events`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus events --since 1h --kind election,node_down
  caucus events --follow -o json")]
pub struct EventsArgs {
    /// Keep printing new events until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// The maximum age of events, such as 1h30m, or their earliest time, such as 2026-12-21T09:30:00Z.
    #[arg(long, value_name = "DURATION|TIME", value_parser = crate::times::since_ms)]
    since: Option<u64>,
    /// Comma-separated kinds, such as node_down, or categories: node, election, move, split, backup, follow and cluster.
    #[arg(long)]
    kind: Vec<String>,
    /// The ID of the node that events must concern.
    #[arg(long)]
    node: Option<u32>,
    /// The ID of the group that events must concern; 0 for the placement group.
    #[arg(long)]
    group: Option<u32>,
    /// The maximum number of recent events.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=i64::from(EVENTS_MAX)))]
    limit: u16,
    #[command(flatten)]
    target: ClientArgs,
}

impl EventsArgs {
    fn request(&self, since_ms: u64) -> ApiRequest {
        // A follower must know all older events, or its next poll would print them as new.
        let limit = if self.follow { EVENTS_MAX } else { self.limit };
        let kinds = (!self.kind.is_empty()).then(|| self.kind.join(","));
        let path = Query(format!("/v1/events?limit={limit}&since_ms={since_ms}"));
        let path = path.with("node", self.node).with("group", self.group);
        get(path.with("kind", kinds).0)
    }
}

/// A response, with the verbatim JSON that the output passes on.
struct EventPage {
    parsed: ClusterEvents,
    json: Box<RawValue>,
    /// The JSON of each event.
    events: Vec<Json>,
}

impl EventPage {
    async fn fetch(endpoints: &Endpoints, request: &ApiRequest) -> Result<EventPage, Error> {
        let body = endpoints.send(request).await?;
        Ok(EventPage {
            parsed: endpoints.read(&body)?,
            json: endpoints.read(&body)?,
            events: endpoints.read::<ClusterEvents<Json>>(&body)?.events,
        })
    }
}

/// The position in the timeline.
#[derive(Default)]
struct EventCursor {
    since_ms: u64,
    /// The times of the known events since `since_ms`, by ID.
    seen: HashMap<String, u64>,
    /// The warnings of the last poll, which are not repeated.
    warnings: Vec<String>,
}

impl EventCursor {
    /// Returns the indexes of the unseen events of a response, oldest first.
    fn advance(&mut self, page: &ClusterEvents) -> Vec<usize> {
        let events = page.events.iter().enumerate().rev();
        let unseen = events
            .filter(|(_, it)| self.seen.insert(it.id.clone(), it.time_ms).is_none())
            .map(|(index, _)| index)
            .collect();
        self.since_ms = self.since_ms.max(page.time_ms.saturating_sub(OVERLAP_MS));
        self.seen.retain(|_, time_ms| *time_ms >= self.since_ms);
        unseen
    }

    fn warn(&mut self, warnings: Vec<String>) {
        for warning in warnings.iter().filter(|it| !self.warnings.contains(it)) {
            notice!("warning: {warning}");
        }
        self.warnings = warnings;
    }
}

fn missing_nodes(page: &ClusterEvents) -> Vec<String> {
    let warning =
        |it: &MissingNode| format!("events of node {} may be missing ({})", it.node, it.reason);
    page.missing.iter().map(warning).collect()
}

pub(crate) async fn run(args: EventsArgs) -> Result<(), Fatal> {
    match (args.follow, print_events(args).await) {
        (true, printed) => crate::stdout::has_reader(printed).map(drop),
        (false, printed) => printed,
    }
}

async fn print_events(args: EventsArgs) -> Result<(), Fatal> {
    let (endpoints, output) = (args.target.cluster.connect()?, args.target.output);
    let since_ms = args.since.unwrap_or(0);
    let page = EventPage::fetch(&endpoints, &args.request(since_ms)).await?;
    let mut cursor = EventCursor {
        since_ms,
        ..EventCursor::default()
    };
    cursor.warn(missing_nodes(&page.parsed));
    if output != OutputFormat::Table && !args.follow {
        return output.print(&page.json);
    }
    let events = cursor.advance(&page.parsed);
    for index in &events[events.len().saturating_sub(args.limit.into())..] {
        print(&page, *index, output)?;
    }
    if args.follow {
        follow(&args, &endpoints, cursor).await
    } else if events.is_empty() {
        terminal::say("No events match.")
    } else if page.parsed.more {
        terminal::say("A higher --limit shows older events.")
    } else {
        Ok(())
    }
}

async fn follow(
    args: &EventsArgs,
    endpoints: &Endpoints,
    mut cursor: EventCursor,
) -> Result<(), Fatal> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match EventPage::fetch(endpoints, &args.request(cursor.since_ms).fail_fast()).await {
            Ok(page) => {
                let mut warnings = missing_nodes(&page.parsed);
                if page.parsed.more {
                    warnings.push(format!(
                        "more than {EVENTS_MAX} recent events match, so some may be skipped"
                    ));
                }
                cursor.warn(warnings);
                for index in cursor.advance(&page.parsed) {
                    print(&page, index, args.target.output)?;
                }
            }
            Err(error) if error.is_retryable() => {
                let cause = error.code().unwrap_or("no response");
                cursor.warn(vec![format!(
                    "events are unavailable ({cause}); the command keeps retrying"
                )]);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn print(page: &EventPage, index: usize, output: OutputFormat) -> Result<(), Fatal> {
    if output != OutputFormat::Table {
        return output.print_message(page.events[index].0.as_deref().unwrap_or(RawValue::NULL));
    }
    let event = &page.parsed.events[index];
    let time = units::timestamp(event.time_ms);
    let texts = [
        event.severity.as_str(),
        &event.category,
        &event.kind,
        &event.message,
    ];
    let [severity, category, kind, message] = texts.map(escape_line);
    if !output.is_terminal_view() {
        return print_bytes(format!("{time}\t{severity}\t{kind}\t{message}\n").as_bytes());
    }
    let mut screen = Screen::new();
    screen.span(Tone::Faint, &time);
    screen.span(Tone::Title, &format!("  {category:8}  "));
    screen.paragraph(Tone::of_status(&severity), &message);
    screen.print()
}

#[cfg(test)]
mod tests {
    use caucus_http_types::activity::ClusterEvent;

    use super::*;

    #[test]
    fn each_event_is_returned_once_even_if_it_arrives_late() {
        let mut cursor = EventCursor::default();
        let mut poll = |now: u64, times: &[u64]| -> Vec<u64> {
            let event = |time: &u64| ClusterEvent {
                id: time.to_string(),
                time_ms: *time,
                ..ClusterEvent::default()
            };
            let page = ClusterEvents {
                events: times.iter().map(event).collect(),
                time_ms: now,
                ..ClusterEvents::default()
            };
            let unseen = cursor.advance(&page);
            unseen.into_iter().map(|index| times[index]).collect()
        };
        assert_eq!(poll(30, &[30, 10]), [10, 30]);
        assert_eq!(poll(OVERLAP_MS + 30, &[40, 30, 20, 10]), [20, 40]);
        // The next endpoint has a slower clock.
        assert_eq!(poll(50, &[50, 40, 30]), [50]);
        assert_eq!((cursor.since_ms, cursor.seen.len()), (30, 3));
    }
}
