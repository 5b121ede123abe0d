//! Requests of the command line, and how their answers are shown.

use hyper::Method;
use serde_json::value::RawValue;

use crate::endpoints::{Ask, Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::output::{Form, print_bytes};
use crate::stream::Messages;

/// Before a stream that ended is asked for again.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

/// The cluster that a command asks, and the form of the answer.
#[derive(Debug, clap::Args)]
pub struct Target {
    #[command(flatten)]
    pub(super) cluster: Cluster,

    /// Form of the answer.
    #[arg(short, long, value_enum, default_value = "json")]
    pub(super) output: Form,
}

/// A request as it is written on the command line.
pub(super) struct Request {
    method: Method,
    path: String,
    /// JSON; none of it if there is none.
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

    pub(super) fn ask(self) -> Ask {
        let ask = Ask::new(self.method, self.path);
        match self.body {
            Some(body) => ask.body(body.get().to_owned()),
            None => ask,
        }
    }
}

impl Target {
    /// Sends one request and prints the answer.
    pub(super) async fn ask(&self, request: Request) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let answer = endpoints.send_for_text(&request.ask()).await?;
        self.output.print(&answer)
    }

    /// A change under a name of its own, so that it may be sent again.
    pub(super) async fn change(&self, request: Request) -> Result<(), Fatal> {
        self.change_by(request.ask()).await
    }

    pub(super) async fn change_by(&self, ask: Ask) -> Result<(), Fatal> {
        let answer = self.cluster.client()?.once_for_text(ask).await?;
        self.output.print(&answer)
    }

    /// Prints the messages of a stream until it is stopped or can't go on. `id`: which field of a message says where to
    /// go on, if one does.
    pub(super) async fn follow(&self, path: &str, id: Option<&str>) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let mut last = None;
        loop {
            match self.follow_once(&endpoints, path, id, &mut last).await {
                Ok(()) => {}
                Err(error) if error.is_retryable() => {
                    eprintln!("{error}; trying another node");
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
        let mut messages = Messages::open(endpoints, path, *last).await?;
        while let Some(message) = messages.next().await? {
            if print_bytes(self.output.message(&message.text).as_bytes()).is_err() {
                // Nobody reads any more.
                std::process::exit(0);
            }
            if let Some(id) = id {
                *last = message.number(id).or(*last);
            }
        }
        Ok(())
    }
}

/// Parameters of a path.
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
