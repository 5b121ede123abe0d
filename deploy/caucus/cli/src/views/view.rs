//! Finds the view of the running command, and gives it the command's arguments and response.

use std::sync::OnceLock;

use clap::ArgMatches;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{access, backups, cluster, config, follow, health, holds, keys, placement, recipes};
use crate::terminal::{CellFormat, Column, Screen, Tone, items, lookup, parse, units};

/// A function that presents a response.
pub(super) type Renderer = fn(&mut CommandView<'_>);

/// The view and the arguments of the one command that this process runs.
static SELECTED: OnceLock<(Renderer, ArgMatches)> = OnceLock::new();

fn find(command: &str) -> Option<Renderer> {
    let modules = [
        access::VIEWS,
        backups::VIEWS,
        cluster::VIEWS,
        config::VIEWS,
        follow::VIEWS,
        health::VIEWS,
        holds::VIEWS,
        keys::VIEWS,
        placement::VIEWS,
        recipes::VIEWS,
    ];
    let found = modules
        .into_iter()
        .flatten()
        .find(|(name, _)| *name == command);
    found.map(|(_, renderer)| *renderer)
}

/// Whether a command, such as `node list`, has a view.
pub fn exists(command: &str) -> bool {
    find(command).is_some()
}

/// Selects the view for a parsed command line.
pub fn select(mut matches: &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    if let Some(renderer) = find(&names.join(" ")) {
        SELECTED.get_or_init(|| (renderer, matches.clone()));
    }
}

/// Presents a response with the selected view, if there is one.
pub(crate) fn render(response: &RawValue) -> Option<Screen> {
    let (renderer, arguments) = SELECTED.get()?;
    let mut view = CommandView {
        screen: Screen::new(),
        response: &parse(response),
        arguments,
    };
    renderer(&mut view);
    Some(view.screen)
}

/// The inputs and the output of a [`Renderer`].
pub(super) struct CommandView<'a> {
    pub(super) screen: Screen,
    pub(super) response: &'a Value,
    arguments: &'a ArgMatches,
}

impl<'a> CommandView<'a> {
    /// Returns the values of an argument, by the name of its field.
    pub(super) fn argument(&self, id: &str) -> String {
        let values = self
            .arguments
            .try_get_raw(id)
            .ok()
            .flatten()
            .into_iter()
            .flatten();
        values
            .map(|value| value.to_string_lossy())
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Whether the command line has this argument.
    pub(super) fn has(&self, id: &str) -> bool {
        self.arguments.value_source(id) == Some(clap::parser::ValueSource::CommandLine)
    }

    pub(super) fn rows(&self, path: &str) -> &'a [Value] {
        items(lookup(self.response, path))
    }

    /// Fills in a template. `{$id}` is an argument, `{path}` is a field of the response, and `{path noun}` is a count.
    fn expand(&self, template: &str) -> String {
        let parts = template.split(['{', '}']).enumerate();
        let parts =
            parts.map(
                |(index, part)| match (part.strip_prefix('$'), part.split_once(' ')) {
                    _ if index % 2 == 0 => part.to_owned(),
                    (Some(id), _) => self.argument(id),
                    (None, Some((path, noun))) => {
                        let count = lookup(self.response, path).as_u64();
                        units::counted(count.unwrap_or(self.rows(path).len() as u64), noun)
                    }
                    (None, None) => CellFormat::Name.text(self.response, part, 0),
                },
            );
        parts.collect()
    }

    /// Appends a sentence from a template.
    pub(super) fn say(&mut self, template: &'static str) {
        self.say_as(Tone::Normal, template);
    }

    pub(super) fn say_as(&mut self, tone: Tone, template: &'static str) {
        self.screen.paragraph(tone, &self.expand(template));
    }

    /// Appends a secondary sentence from a template.
    pub(super) fn hint(&mut self, template: &'static str) {
        self.say_as(Tone::Faint, template);
    }

    /// Reports an operation that continues in the background.
    pub(super) fn started(&mut self, template: &'static str, how_to_follow: &'static str) {
        self.say(template);
        if !self.has("wait") {
            self.hint(how_to_follow);
        }
    }

    /// Appends the list at `path` as a table, or a sentence if the list is empty.
    pub(super) fn list(&mut self, path: &str, columns: &[Column], if_empty: &'static str) {
        match self.rows(path) {
            [] => self.say(if_empty),
            rows => self.screen.table(rows, columns),
        }
        if self.response["more"] == true {
            self.hint("More entries exist than are shown.");
        }
    }

    pub(super) fn section(&mut self, caption: &str, path: &str, columns: &[Column]) {
        self.screen.section(caption, self.rows(path), columns);
    }

    pub(super) fn fields(&mut self, columns: &[Column]) {
        self.screen.fields(self.response, columns);
    }

    /// Appends a user's value in full, as text or as indented JSON.
    pub(super) fn value(&mut self, name: &str) {
        let text = match self.response[name].as_str() {
            Some(json) if json.starts_with(['{', '[']) => {
                crate::json::pretty(&crate::json::value_of(json))
            }
            _ => CellFormat::Data.text(self.response, name, 0),
        };
        if !text.is_empty() {
            self.screen.gap();
            self.screen.document(&text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_reports_the_messages_that_retention_has_removed() {
        let mut view = CommandView {
            screen: Screen::of_width(100),
            response: &serde_json::json!({"messages": [], "skipped": 3}),
            arguments: &ArgMatches::default(),
        };
        find("topic fetch").unwrap()(&mut view);
        assert!(view.screen.text().contains("Retention has removed 3"));
    }

    #[test]
    fn the_status_of_rebalancing_shows_its_progress() {
        let response = serde_json::json!({
            "moves": [{"from": 1, "to": 4, "copied_bytes": 100, "remaining_bytes": 200}],
            "progress": {"copied_bytes": 300, "remaining_bytes": 900, "bytes_per_s": 10, "remaining_seconds": 90},
        });
        let mut view = CommandView {
            screen: Screen::of_width(100),
            response: &response,
            arguments: &ArgMatches::default(),
        };
        find("rebalance").unwrap()(&mut view);
        for figure in ["100 B", "200 B", "300 B", "900 B", "10 B/s", "1m30s"] {
            assert!(view.screen.text().contains(figure), "{figure}");
        }
    }
}
