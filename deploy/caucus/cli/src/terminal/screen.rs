//! Builds terminal output. Every method escapes the text that it receives, so a view cannot emit control sequences.

use console::{Style, measure_text_width};

use super::streams::{has_color, size};
use super::{CellFormat, Column, escape_bytes, escape_line};
use crate::clock::unix_ms;
use crate::fatal::Fatal;
use crate::output::print_verbatim;

/// The emphasis of a text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Normal,
    Title,
    Faint,
    Good,
    Warning,
    Bad,
}

impl Tone {
    /// Returns the tone of a state. An unknown state is a warning.
    pub(crate) fn of_status(status: &str) -> Tone {
        match status {
            "up" | "ok" | "healthy" | "active" | "passing" | "consistent" | "put" | "recreate" => {
                Tone::Good
            }
            "suspect" | "critical" | "unavailable" | "no leader" | "quarantined" | "mismatch"
            | "unreconciled" | "delete" | "conflict" | "error" => Tone::Bad,
            "voter" | "state" | "info" => Tone::Normal,
            _ => Tone::Warning,
        }
    }

    /// Returns the tone of a line of a unified diff.
    pub(crate) fn of_diff_line(line: &str) -> Tone {
        match line.chars().next() {
            Some('+') => Tone::Good,
            Some('-') => Tone::Bad,
            Some('@') => Tone::Faint,
            _ => Tone::Normal,
        }
    }
}

/// Text for a terminal of a known width.
pub(crate) struct Screen {
    pub(super) out: String,
    pub(super) width: usize,
    pub(super) has_color: bool,
    pub(super) now_ms: u64,
}

impl Screen {
    pub(crate) fn new() -> Screen {
        Screen {
            out: String::new(),
            width: size().1,
            has_color: has_color(),
            now_ms: unix_ms(),
        }
    }

    #[cfg(test)]
    pub(crate) fn of_width(width: usize) -> Screen {
        Screen {
            out: String::new(),
            width,
            has_color: false,
            now_ms: 0,
        }
    }

    pub(crate) fn text(&self) -> &str {
        &self.out
    }

    pub(crate) fn print(&self) -> Result<(), Fatal> {
        print_verbatim(self.out.as_bytes())
    }

    pub(super) fn paint(&self, tone: Tone, text: &str) -> String {
        let style = Style::new().force_styling(self.has_color);
        let style = match tone {
            Tone::Normal => style,
            Tone::Title => style.bold(),
            Tone::Faint => style.dim(),
            Tone::Good => style.green(),
            Tone::Warning => style.yellow(),
            Tone::Bad => style.red(),
        };
        style.apply_to(escape_line(text)).to_string()
    }

    /// Appends text to the current line.
    pub(crate) fn span(&mut self, tone: Tone, text: &str) {
        self.out += &self.paint(tone, text);
    }

    /// Appends text and ends the line.
    pub(crate) fn line(&mut self, tone: Tone, text: &str) {
        self.span(tone, text);
        self.out.push('\n');
    }

    /// Separates the next block from any earlier output.
    pub(crate) fn gap(&mut self) {
        if !self.out.is_empty() && !self.out.ends_with("\n\n") {
            self.out.push('\n');
        }
    }

    /// Appends a document with its own line breaks.
    pub(crate) fn document(&mut self, text: &str) {
        self.out += &escape_bytes(text.as_bytes());
        if !text.ends_with('\n') {
            self.out.push('\n');
        }
    }

    /// Appends wrapped text that is aligned at the current column. A quoted command stays whole, so that it can be copied.
    pub(crate) fn paragraph(&mut self, tone: Tone, text: &str) {
        let indent = measure_text_width(self.out.rsplit('\n').next().unwrap_or_default());
        let (text, mut is_quoted) = (escape_line(text), false);
        let words = text.split_inclusive(|character| {
            is_quoted ^= character == '`';
            character == ' ' && !is_quoted
        });
        let mut line = String::new();
        for word in words {
            let end = indent + measure_text_width(&line) + measure_text_width(word.trim_end());
            if end > self.width && !line.is_empty() {
                self.line(tone, std::mem::take(&mut line).trim_end());
                self.out += &" ".repeat(indent);
            }
            line += word;
        }
        self.line(tone, &line);
    }

    /// Appends one labelled line for each field that has a value.
    pub(crate) fn fields<T>(&mut self, object: &T, columns: &[Column<T>]) {
        let line = |&(label, select, format): &Column<T>| {
            (label, format, format.format(&select(object), self.now_ms))
        };
        self.labelled(columns.iter().map(line).collect());
    }

    fn labelled(&mut self, mut lines: Vec<(&str, CellFormat, String)>) {
        lines.retain(|(_, _, text)| !text.is_empty());
        let width = lines
            .iter()
            .map(|(label, ..)| label.len())
            .max()
            .unwrap_or(0);
        for (label, format, text) in lines {
            self.span(Tone::Title, &format!("{label:width$}  "));
            self.line(format.tone(&text), &text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paragraphs_wrap_at_their_indent_and_keep_commands_whole() {
        let mut screen = Screen::of_width(20);
        screen.span(Tone::Normal, "> ");
        screen.paragraph(Tone::Normal, "start it or run `caucus node remove 3` now");
        assert_eq!(
            screen.text(),
            "> start it or run\n  `caucus node remove 3`\n  now\n"
        );
    }
}
