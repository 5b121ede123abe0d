//! `caucus top`: request rates, latency, errors and hot spots.

mod frame;

use std::time::Duration;

use clap::ValueEnum;

use self::frame::{Ranking, TopSample};
use super::print_response;
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::output::{print_bytes, print_verbatim};
use crate::request::get;
use crate::terminal::{self, Screen};

const REFRESH_INTERVAL_S: u64 = 2;

/// Options of `caucus top`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
On a terminal, the view refreshes until Ctrl-C. Other output contains only the hot spots.

Examples:
  caucus top --by key
  caucus top --by user
  caucus top --once")]
pub struct Top {
    /// The unit to rank by load.
    #[arg(long, value_enum, default_value = "group")]
    by: TopUnit,
    /// The maximum number of rows.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// The refresh interval. The command repeats until Ctrl-C [default on a terminal: 2s].
    #[arg(long, value_name = "DURATION", value_parser = crate::times::positive_seconds)]
    every: Option<u64>,
    /// Print one sample and exit, even on a terminal.
    #[arg(long, conflicts_with = "every")]
    once: bool,
    #[command(flatten)]
    target: ClientArgs,
}

/// The unit by which requests are aggregated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TopUnit {
    /// Data groups.
    Group,
    /// Vnodes of the ring. A split vnode has one row for each of its groups.
    Vnode,
    /// The directories of the busiest keys.
    Directory,
    /// The busiest keys, estimated by sampling.
    Key,
    /// Users, ranked by requests and bytes. The usage of other users requires the `admin` privilege.
    User,
}

pub(crate) async fn run(args: Top) -> Result<(), Fatal> {
    match (args.every, print_samples(args).await) {
        (Some(_), printed) => crate::stdout::has_reader(printed).map(drop),
        (None, printed) => printed,
    }
}

async fn print_samples(args: Top) -> Result<(), Fatal> {
    let by = args.by.to_possible_value();
    let by = by.as_ref().map_or("group", |by| by.get_name());
    let path = if args.by == TopUnit::User {
        format!("/v1/usage?limit={}", args.limit)
    } else {
        format!("/v1/top?by={by}&limit={}", args.limit)
    };
    if args.target.output.is_terminal_view() {
        return show_on_terminal(&args, path).await;
    }
    loop {
        print_response(&args.target, &get(path.clone())).await?;
        let Some(seconds) = args.every else {
            return Ok(());
        };
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        print_bytes(b"\n")?;
    }
}

/// Shows samples. The terminal's modes stay unchanged, so no signal requires a cleanup.
async fn show_on_terminal(args: &Top, path: String) -> Result<(), Fatal> {
    let mut endpoints = args.target.cluster.connect()?;
    let (traffic, load) = (get("/v1/traffic?window=300&step=10"), get(path));
    let (traffic, load) = (traffic.fail_fast(), load.fail_fast());
    let is_live = !args.once && terminal::can_redraw();
    let mut is_first = true;
    loop {
        let load = async {
            match args.by == TopUnit::User {
                true => endpoints.send_for(&load).await.map(Ranking::Users),
                false => endpoints.send_for(&load).await.map(Ranking::HotSpots),
            }
        };
        let (traffic, load) = tokio::join!(endpoints.send_for(&traffic), load);
        let sample = match (traffic, load) {
            // A running view outlasts an outage.
            (Err(_), Err(error)) if is_first || !error.is_retryable() => return Err(error.into()),
            (traffic, load) => TopSample { traffic, load },
        };
        let (mut screen, (rows, columns)) = (Screen::new(), terminal::size());
        sample.draw(
            &mut screen,
            endpoints.base(endpoints.in_use()),
            is_live.then_some(rows),
        );
        if is_live {
            // Further warnings would displace the lines of the view, which marks the missing nodes itself.
            endpoints = endpoints.on_warning(|_| ());
            // The first frame moves earlier output into the scrollback.
            let scroll = "\n".repeat(if is_first { rows - 1 } else { 0 });
            print_verbatim((scroll + &frame::redraw(&screen, rows, columns)).as_bytes())?;
        } else {
            screen.print()?;
        }
        let Some(seconds) = args.every.or(is_live.then_some(REFRESH_INTERVAL_S)) else {
            return Ok(());
        };
        is_first = false;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
}
