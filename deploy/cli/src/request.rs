//! Builds the requests of the HTTP API.

use std::fmt::Display;

use caucus_sdk::{Ask, encoded};
use hyper::Method;

pub(crate) fn get(path: impl Into<String>) -> Ask {
    Ask::new(Method::GET, path.into())
}

pub(crate) fn delete(path: impl Into<String>) -> Ask {
    Ask::new(Method::DELETE, path.into())
}

pub(crate) fn post(path: impl Into<String>, json: impl Display) -> Ask {
    Ask::new(Method::POST, path.into()).body(json.to_string())
}

pub(crate) fn put(path: impl Into<String>, json: impl Display) -> Ask {
    Ask::new(Method::PUT, path.into()).body(json.to_string())
}

/// A path with query parameters.
pub(crate) struct Query(pub(crate) String);

impl Query {
    pub(crate) fn with(self, name: &str, value: Option<impl ToString>) -> Query {
        match value {
            Some(value) => self.flag(&format!("{name}={}", encoded(&value.to_string())), true),
            None => self,
        }
    }

    pub(crate) fn flag(mut self, name: &str, on: bool) -> Query {
        if on {
            self.0.push(if self.0.contains('?') { '&' } else { '?' });
            self.0.push_str(name);
        }
        self
    }
}
