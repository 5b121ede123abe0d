//! `caucus kv export`: prints keys and values as NDJSON.

use bytes::Bytes;
use caucus_api::znode::COMPLETE_HEADER;
use caucus_http_types::kv::{Page, Record};
use hyper::header::HeaderName;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::encoded;
use super::lines;
use crate::endpoints::{Cluster, Endpoints};
use crate::fatal::Fatal;
use crate::output::print_bytes;
use crate::request::{Query, get};
use crate::terminal::progress;

/// The number of keys per page.
const PAGE_KEYS: u64 = 1000;

/// Options of `caucus kv export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  caucus kv export --prefix /config/ > config.ndjson")]
pub struct Args {
    /// The prefix of the keys to export.
    #[arg(long, default_value = "")]
    prefix: String,

    /// Skip keys that have a lease. By default, they are exported without the lease.
    #[arg(long)]
    skip_leased: bool,

    #[command(flatten)]
    cluster: Cluster,

    /// The output format, which `caucus kv import` reads.
    #[arg(short, long, default_value = "json", value_parser = ["json"])]
    output: String,
}

/// Prints one line per key, in key order.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let endpoints = args.cluster.connect()?;
    let mut pages = Pages::new(format!("/v1/kv?prefix={}", encoded(&args.prefix)), None);
    pages.may_fall_back = true;
    pages.requires_all = true;
    let (mut count, mut leased) = (0, 0);
    // The output of a pipeline may appear on the terminal, where a bar would overwrite it.
    let is_file = std::fs::metadata("/dev/stdout").is_ok_and(|output| output.is_file());
    let bar = is_file.then(|| progress::transfer("exporting", None));
    while let Some(body) = pages.next(&endpoints).await? {
        let page: Page<&RawValue> = serde_json::from_slice(&body).map_err(not_a_listing)?;
        let mut text = String::new();
        for item in page.items {
            let record: Record = serde_json::from_str(item.get()).map_err(not_a_listing)?;
            // A lock is released when its holder's lease expires. Without the lease, an imported lock would be held
            // forever.
            let is_internal = record
                .key
                .key
                .as_ref()
                .is_some_and(|it| it.starts_with("/@"));
            if record.lease.is_some() && (args.skip_leased || is_internal) {
                continue;
            }
            leased += usize::from(record.lease.is_some());
            count += 1;
            text += &lines::to_line(&record, item);
        }
        print_bytes(text.as_bytes())?;
        if let Some(bar) = &bar {
            bar.inc(text.len() as u64);
        }
    }
    drop(bar);
    crate::notice!("exported {count} keys");
    if leased > 0 {
        crate::notice!(
            "{leased} of them have a lease, which is not exported: --skip-leased omits such keys"
        );
    }
    Ok(())
}

/// A paginated listing.
#[derive(Debug)]
pub(super) struct Pages {
    base: String,
    /// The number of items that the listing may still return; 0 after the last page.
    left: u64,
    cursor: Option<String>,
    /// Whether serializable reads may continue the listing. A former primary returns leased keys only to those.
    may_fall_back: bool,
    /// Whether the listing fails instead of omitting a znode that its ACL protects.
    requires_all: bool,
}

impl Pages {
    /// Starts a listing. `base` is the path and query without `limit` and `cursor`.
    pub(super) fn new(base: String, limit: Option<u64>) -> Pages {
        Pages {
            base,
            left: limit.unwrap_or(u64::MAX),
            cursor: None,
            may_fall_back: false,
            requires_all: false,
        }
    }

    /// Returns the next page, or `None` at the end.
    pub(super) async fn next(&mut self, endpoints: &Endpoints) -> Result<Option<Bytes>, Fatal> {
        if self.left == 0 {
            return Ok(None);
        }
        let body = loop {
            let path = Query(format!("{}&limit={}", self.base, self.left.min(PAGE_KEYS)));
            let path = path.with("cursor", self.cursor.as_ref());
            let mut request = get(path.0);
            if self.requires_all {
                let header = HeaderName::from_static(COMPLETE_HEADER);
                request = request.header(header, "true").map_err(Fatal::failed)?;
            }
            match endpoints.send(&request).await {
                Err(error) if self.may_fall_back && error.code() == Some("following") => {
                    crate::notice!("warning: {error}; the keys may be outdated");
                    self.base.push_str("&consistency=serializable");
                    self.may_fall_back = false;
                }
                response => break response?,
            }
        };
        let page: Page<IgnoredAny> = serde_json::from_slice(&body).map_err(not_a_listing)?;
        // Items and prefixes both count toward the limit.
        let length = (page.items.len() + page.prefixes.len()) as u64;
        self.left = match page.cursor {
            Some(_) => self.left.saturating_sub(length),
            None => 0,
        };
        self.cursor = page.cursor;
        Ok(Some(body))
    }
}

fn not_a_listing(error: impl std::fmt::Display) -> Fatal {
    Fatal::failed(format!("the response is not a listing: {error}"))
}
