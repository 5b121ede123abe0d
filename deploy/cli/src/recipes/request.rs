//! Sends the requests of the recipe commands and prints their responses.

use hyper::Method;
use serde_json::value::RawValue;

use crate::endpoints::{Ask, Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::output::OutputFormat;
use crate::stream::MessageStream;

/// The delay before a closed stream is reopened.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

/// The cluster to connect to and the output format.
#[derive(Debug, clap::Args)]
pub struct RecipeArgs {
    #[command(flatten)]
    pub(super) cluster: Cluster,

    /// The output format [default: table on a terminal, otherwise json].
    #[arg(short, long, value_enum, default_value = default_output(), hide_default_value = true)]
    pub(super) output: OutputFormat,
}

fn default_output() -> &'static str {
    match crate::terminal::is_active() {
        true => "table",
        false => "json",
    }
}

/// A request built from the command line.
pub(super) struct Request {
    method: Method,
    path: String,
    /// The JSON body, if any.
    body: Option<Box<RawValue>>,
}

impl Request {
    pub(super) fn get(path: String) -> Request {
        Request::new(Method::GET, path)
    }

    pub(super) fn new(method: Method, path: String) -> Request {
        Request {
            method,
            path,
            body: None,
        }
    }

    pub(super) fn with(mut self, body: Box<RawValue>) -> Request {
        self.body = Some(body);
        self
    }

    pub(super) fn into_request(self) -> Ask {
        let request = Ask::new(self.method, self.path);
        match self.body {
            Some(body) => request.body(body.get().to_owned()),
            None => request,
        }
    }
}

impl RecipeArgs {
    /// Sends one request and prints the response.
    pub(super) async fn send_and_print(&self, request: Request) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let response = endpoints.send_for_text(&request.into_request()).await?;
        self.output.print(&response)
    }

    /// Sends a write with a unique idempotency key, so that it can be retried safely.
    pub(super) async fn change(&self, request: Request) -> Result<(), Fatal> {
        self.change_by(request.into_request()).await
    }

    pub(super) async fn change_by(&self, request: Ask) -> Result<(), Fatal> {
        let response = self.cluster.client()?.once_for_text(request).await?;
        self.output.print(&response)
    }

    /// Prints the messages of a stream until it is interrupted or gets a non-retryable error. `id` names the message
    /// field that holds the resume position, if there is one.
    pub(super) async fn follow(&self, path: &str, id: Option<&str>) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let mut last = None;
        loop {
            match self.follow_once(&endpoints, path, id, &mut last).await {
                Ok(()) => {}
                Err(error) if error.is_retryable() => {
                    notice!("{error}; trying another node");
                    endpoints.leave(endpoints.in_use());
                }
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn follow_once(
        &self,
        endpoints: &Endpoints,
        path: &str,
        id: Option<&str>,
        last: &mut Option<u64>,
    ) -> Result<(), Error> {
        let mut messages = MessageStream::open(endpoints, path, *last).await?;
        while let Some(message) = messages.next().await? {
            if self.output.print_message(&message.text).is_err() {
                // Standard output is closed.
                std::process::exit(0);
            }
            if let Some(id) = id {
                *last = message.number(id).or(*last);
            }
        }
        Ok(())
    }
}

/// A path with query parameters.
pub(super) struct Query(pub(super) String);

impl Query {
    pub(super) fn of(path: String) -> Query {
        Query(path)
    }

    pub(super) fn with(mut self, name: &str, value: Option<impl ToString>) -> Query {
        if let Some(value) = value {
            self.separate();
            let value = caucus_sdk::encoded(&value.to_string());
            self.0.push_str(&format!("{name}={value}"));
        }
        self
    }

    pub(super) fn flag(mut self, name: &str, on: bool) -> Query {
        if on {
            self.separate();
            self.0.push_str(name);
        }
        self
    }

    fn separate(&mut self) {
        let next = if self.0.contains('?') { '&' } else { '?' };
        self.0.push(next);
    }
}
