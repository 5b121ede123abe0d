//! The reads of `caucus config`.

use std::io::IsTerminal as _;
use std::sync::Arc;

use caucus_http_types::config::ConfigPaths;
use caucus_sdk::ResumingStream;

use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::output::{for_output, print_bytes};
use crate::request::{Query, get};
use crate::stdout::has_reader;
use crate::stream::Message;

/// The maximum number of paths per page of a search.
const SEARCH_PAGE_MAX: usize = 1000;

/// The consistency of a read.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct ConfigReadArgs {
    /// Read without a quorum. The result may be stale.
    #[arg(long)]
    serializable: bool,
}

impl ConfigReadArgs {
    fn add(self, query: &Query) -> Query {
        Query(query.0.clone()).flag("consistency=serializable", self.serializable)
    }

    /// Prints the response to a read.
    pub(super) async fn print(self, query: Query, target: &RecipeArgs) -> Result<(), Fatal> {
        let endpoints = target.cluster.connect()?;
        let body = endpoints.send(&get(self.add(&query).0)).await?;
        let response = for_output(target.output, endpoints.read(&body)?);
        target.output.print(&response)
    }

    /// Prints the stored bytes of a value.
    pub(super) async fn print_raw(self, query: Query, target: &RecipeArgs) -> Result<(), Fatal> {
        let endpoints = target.cluster.connect()?;
        let raw = self.add(&query.flag("raw", true));
        let bytes = endpoints.send(&get(raw.0)).await?;
        print_bytes(&bytes)?;
        match std::io::stdout().is_terminal() && !bytes.ends_with(b"\n") {
            true => print_bytes(b"\n"),
            false => Ok(()),
        }
    }

    /// Prints the matching paths of all pages of a search, which are read at one revision.
    pub(super) async fn search(
        self,
        prefix: Query,
        text: &str,
        target: &RecipeArgs,
    ) -> Result<(), Fatal> {
        let endpoints = target.cluster.connect()?;
        let first = self.add(&prefix).with("search", Some(text));
        let first = first.with("limit", Some(SEARCH_PAGE_MAX)).0;
        let mut found: ConfigPaths = endpoints.send_for(&get(first.clone())).await?;
        while let Some(next) = found.next.take() {
            let query = Query(first.clone()).with("after", Some(next));
            let query = query.with("revision", Some(found.revision));
            let page: ConfigPaths = endpoints.send_for(&get(query.0)).await?;
            found.paths.extend(page.paths);
            found.next = page.next;
        }
        target.output.print(&found)
    }

    /// Prints the messages of a watch until it is interrupted.
    pub(super) async fn watch(self, query: Query, target: &RecipeArgs) -> Result<(), Fatal> {
        let endpoints = Arc::new(target.cluster.connect()?);
        let path = self.add(&query.flag("watch", true)).0;
        let mut stream = ResumingStream::new(endpoints, path, false).with_heartbeat_positions();
        loop {
            let message = Message::read(&stream.next_line().await?)?;
            let shown = for_output(target.output, message.text);
            if !has_reader(target.output.print_message(&shown))? {
                return Ok(());
            }
            if let Some(revision) = message.revision {
                stream.resume_after(revision);
            }
        }
    }
}
