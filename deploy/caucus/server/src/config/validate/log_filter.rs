//! Validation of `log.filter`. The logging library treats any unknown word as a module name, and then logs nothing.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::config::LogConfig;

/// Prefixes of the crates that log. A directive may name them without a level, which enables all levels.
const CRATES: [&str; 11] = [
    "axum",
    "caucus",
    "h2",
    "hyper",
    "object_store",
    "openraft",
    "reqwest",
    "rustls",
    "tokio",
    "tonic",
    "tower",
];

impl LogConfig {
    /// Returns the filter without spaces around its directives, which the library would treat as part of a name.
    pub(crate) fn normalized_filter(&self) -> String {
        Vec::from_iter(self.directives()).join(",")
    }

    fn directives(&self) -> impl Iterator<Item = &str> {
        let directives = self.filter.split(',').map(str::trim);
        directives.filter(|directive| !directive.is_empty())
    }

    /// Directives without a span, as target and optional level.
    fn targets(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let plain = self.directives().filter(|it| !it.contains(['[', ']']));
        plain.map(|directive| match directive.split_once('=') {
            Some((target, level)) => (target, Some(level)),
            None => (directive, None),
        })
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        if let Err(error) = EnvFilter::try_new(self.normalized_filter()) {
            return Err(format!(
                "log.filter: cannot parse `{}`: {error}",
                self.filter
            ));
        }
        let mut words = self.targets().filter(|(_, level)| level.is_none());
        match words.find(|(word, _)| word.parse::<LevelFilter>().is_err() && !is_module(word)) {
            Some((word, _)) => Err(format!(
                "log.filter: `{word}` is not a level; use off, error, warn, info, debug, trace or MODULE=LEVEL"
            )),
            None => Ok(()),
        }
    }

    /// A warning for each `target=level` whose target matches nothing.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let targets = self.targets();
        let unknown = targets.filter(|(target, level)| level.is_some() && !is_module(target));
        unknown.map(|(target, _)| {
            format!("log.filter: `{target}` is not a known module; module names look like `caucus_raft` or `openraft`")
        })
    }
}

fn is_module(target: &str) -> bool {
    let is_path = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    target.chars().all(is_path) && CRATES.iter().any(|name| target.starts_with(name))
}
