//! Lays out a table for the width of the terminal.

use console::{measure_text_width, truncate_str};

use super::{CellFormat, Column, Screen, Tone, escape_line};

const SEPARATOR: &str = "  ";
/// The width below which values are not shortened.
const SHORTENED_WIDTH_MIN: usize = 12;

struct FilledColumn {
    format: CellFormat,
    /// The title, followed by the escaped text of each row.
    cells: Vec<String>,
    width: usize,
}

impl FilledColumn {
    fn may_shorten(&self) -> bool {
        matches!(self.format, CellFormat::Note | CellFormat::Data)
    }
}

impl Screen {
    /// Appends a table, unless it has no rows. Columns without any value are omitted.
    pub(crate) fn table<T>(&mut self, rows: &[T], columns: &[Column<T>]) {
        let fill = |&(title, select, format): &Column<T>| {
            let text = |row| format.format(&select(row), self.now_ms);
            self.fill(title, format, rows.iter().map(text).collect())
        };
        self.lay_out(rows.len(), columns.iter().filter_map(fill).collect());
    }

    /// Appends a table below a caption, unless it has no rows.
    pub(crate) fn section<T>(&mut self, caption: &str, rows: &[T], columns: &[Column<T>]) {
        if !rows.is_empty() {
            self.gap();
            self.line(Tone::Faint, caption);
            self.table(rows, columns);
        }
    }

    fn lay_out(&mut self, rows: usize, mut columns: Vec<FilledColumn>) {
        if columns.is_empty() {
            return;
        }
        shrink(&mut columns, self.width);
        for row in 0..=rows {
            let cells: Vec<_> = columns
                .iter()
                .map(|column| self.cell(column, row))
                .collect();
            self.out += cells.join(SEPARATOR).trim_end();
            self.out.push('\n');
        }
    }

    fn fill(&self, title: &str, format: CellFormat, texts: Vec<String>) -> Option<FilledColumn> {
        let texts = texts.iter().map(|text| escape_line(text));
        let cells = std::iter::once(title.to_uppercase()).chain(texts).collect();
        let mut column = FilledColumn {
            format,
            cells,
            width: 0,
        };
        // A very long key overflows its own row instead of widening all rows.
        let widths = column.cells.iter().map(|cell| measure_text_width(cell));
        let widths = widths.filter(|width| column.may_shorten() || *width <= self.width * 2 / 3);
        column.width = widths.max().unwrap_or(0).min(self.width);
        // An idle interval has no latency, and must not shift the columns of a live view.
        let is_shown = |cell: &String| !cell.is_empty() || matches!(format, CellFormat::Latency);
        column.cells[1..].iter().any(is_shown).then_some(column)
    }

    fn cell(&self, column: &FilledColumn, row: usize) -> String {
        let (tone, text) = match column.cells[row].as_str() {
            title if row == 0 => (Tone::Title, title),
            "" => (Tone::Faint, "-"),
            text => (column.format.tone(text), text),
        };
        let text = match column.may_shorten() && measure_text_width(text) > column.width {
            true => truncate_str(text, column.width, "…"),
            false => text.into(),
        };
        let padding = " ".repeat(column.width.saturating_sub(measure_text_width(&text)));
        match column.format.is_quantity() {
            true => padding + &self.paint(tone, &text),
            false => self.paint(tone, &text) + &padding,
        }
    }
}

/// Narrows the widest columns that may be shortened, until the table fits.
fn shrink(columns: &mut [FilledColumn], width: usize) {
    let total: usize = columns
        .iter()
        .map(|column| column.width + SEPARATOR.len())
        .sum();
    for _ in width + SEPARATOR.len()..total {
        let candidates = columns
            .iter_mut()
            .filter(|it| it.may_shorten() && it.width > SHORTENED_WIDTH_MIN);
        match candidates.max_by_key(|column| column.width) {
            Some(widest) => widest.width -= 1,
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::CellFormat::{Bytes, Name, Note};
    use super::*;

    fn table(width: usize, rows: &[Value]) -> String {
        let mut screen = Screen::of_width(width);
        screen.table(
            rows,
            &[
                ("Key", |it| it["k"].clone(), Name),
                ("Size", |it| it["s"].clone(), Bytes),
                ("Note", |it| it["n"].clone(), Note),
            ],
        );
        screen.out
    }

    #[test]
    fn wide_characters_align_and_notes_are_shortened() {
        let rows = [
            json!({"k": "東京", "s": 2048, "n": "x".repeat(99)}),
            json!({"k": "a", "s": 1}),
        ];
        assert_eq!(
            table(28, &rows),
            "KEY      SIZE  NOTE\n東京  2.0 KiB  xxxxxxxxxxxx…\na         1 B  -\n"
        );
    }

    #[test]
    fn a_long_key_stays_whole_and_empty_columns_are_omitted() {
        let long = "k".repeat(50);
        let rows = [json!({"k": long, "n": "x"}), json!({"k": "a", "n": "y"})];
        assert_eq!(table(40, &rows), format!("KEY  NOTE\n{long}  x\na    y\n"));
    }

    #[test]
    fn random_text_stays_on_its_row_at_any_width() {
        let mut random = fastrand::Rng::with_seed(1);
        let alphabet: Vec<char> = "\x1b[m\r\n\u{9b}\u{202e}\u{301}\u{200d}\u{fe0f}東👩a "
            .chars()
            .collect();
        for width in 1..200 {
            let text: String = (0..random.usize(1..80))
                .filter_map(|_| random.choice(&alphabet))
                .collect();
            let shown = table(width, &[json!({"k": text, "s": text, "n": text})]);
            assert_eq!(shown.matches(char::is_control).count(), 2, "{shown:?}");
            assert!(!shown.contains('\u{202e}'), "{shown:?}");
        }
    }
}
