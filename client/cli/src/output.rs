//! Output of data: tables for people, JSON or YAML for programs.

use std::collections::BTreeSet;
use std::io::{self, Write};

use clap::ValueEnum;
use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Width, presets};
use muster_project::terminal;
pub(super) use muster_project::terminal::{escaped, is_unprintable, message, note, printable};
use serde::Serialize;

use super::failure::Failure;

const WIDTH_DEFAULT: usize = 80;
/// Between two columns.
const GAP: u16 = 2;
/// Columns are not made narrower than this.
const WRAPPED_MIN: usize = 12;
/// Longer words, such as digests, may be broken.
const WORD_MAX: usize = 36;
/// What a table shows for an empty cell.
const EMPTY: &str = "-";

/// The values of `-o`.
#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    #[default]
    Table,
    Json,
    Yaml,
}

pub(super) struct Output {
    format: Format,
}

impl Output {
    pub(super) fn new(format: Format) -> Self {
        Output { format }
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Whether the output is for people and not for programs.
    pub(super) fn is_for_people(&self) -> bool {
        self.format == Format::Table
    }

    /// Prints one value; `text` is its form in the table format.
    pub(super) fn show<T: Serialize>(&self, value: &T, text: impl FnOnce() -> String) -> Result<(), Failure> {
        let text = match self.format {
            Format::Table => printable(&text()),
            Format::Json => terminal::json(&serde_json::to_string_pretty(value).map_err(io::Error::from)?),
            Format::Yaml => serde_norway::to_string(value).map_err(io::Error::other)?,
        };
        let mut stdout = io::stdout().lock();
        writeln!(stdout, "{}", text.trim_end())?;
        Ok(stdout.flush()?)
    }

    /// Prints text that has a format of its own.
    pub(super) fn print(&self, text: &str) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(text.as_bytes())?;
        Ok(stdout.flush()?)
    }

    /// Prints a list. In the table format, an empty list is a message on standard error: "no functions".
    pub(super) fn list<T: Serialize>(
        &self,
        values: &[T],
        what: &str,
        table: impl FnOnce() -> Table,
    ) -> Result<(), Failure> {
        if values.is_empty() && self.is_for_people() {
            note(&format!("no {what}"));
            return Ok(());
        }
        self.show(&values, || table().to_string())
    }

    /// Prints a further table, unless it is empty. Programs have its data from what was printed before.
    pub(super) fn append(&self, table: &Table) -> Result<(), Failure> {
        if !self.is_for_people() || table.table.row_count() == 0 {
            return Ok(());
        }
        self.print(&format!("\n{table}\n"))
    }
}

/// What the terminal can show.
#[derive(Clone, Copy)]
pub(super) struct Terminal {
    /// In characters.
    pub(super) width: usize,
    /// Whether it shows more than ASCII.
    pub(super) unicode: bool,
}

impl Terminal {
    /// The terminal on standard output. If there is none, its width is `COLUMNS` or the usual one.
    pub(super) fn of_stdout() -> Self {
        let size = terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| usize::from(width.0));
        let columns = || std::env::var("COLUMNS").ok()?.parse().ok();
        // The first of them that is set decides, as for all programs.
        let locale =
            ["LC_ALL", "LC_CTYPE", "LANG"].iter().filter_map(std::env::var_os).find(|l| !l.is_empty());
        let locale = locale.map(|locale| locale.to_string_lossy().to_lowercase()).unwrap_or_default();
        Terminal {
            width: size.filter(|width| *width > 0).or_else(columns).unwrap_or(WIDTH_DEFAULT),
            unicode: locale.contains("utf-8") || locale.contains("utf8"),
        }
    }
}

/// A table whose columns are aligned with spaces. Headers that start with `>` belong to right-aligned columns. If the
/// terminal is too narrow, columns without a value are left out, then those whose header starts with `?`, from the right.
/// If that is not enough, the text of left-aligned columns gets several lines.
#[derive(Clone)]
pub(super) struct Table {
    table: comfy_table::Table,
    optional: Vec<usize>,
    omitted: Vec<usize>,
    /// Left-aligned.
    texts: Vec<usize>,
    is_whole: bool,
}

impl Table {
    pub(super) fn new(headers: &[&str]) -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(headers.iter().map(|header| header.trim_start_matches(['>', '?'])));
        for (column, header) in table.column_iter_mut().zip(headers) {
            column.set_padding((0, GAP));
            if header.contains('>') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        let with = |mark: char| (0..headers.len()).filter(move |column| headers[*column].contains(mark));
        let texts = (0..headers.len()).filter(|column| !headers[*column].contains('>')).collect();
        Table { table, optional: with('?').collect(), omitted: Vec::new(), texts, is_whole: false }
    }

    /// The fields of one object: names on the left, values on the right. Empty values are omitted.
    pub(super) fn of_fields(fields: &[(&str, String)]) -> String {
        let mut table = Table::new(&["", ""]);
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            table.row([(*name).to_owned(), value.clone()]);
        }
        // Without the empty line of the headers.
        table.to_string().trim_start().to_owned()
    }

    /// The only row as the fields of one object, so that no column is left out.
    pub(super) fn only_row(&self) -> String {
        let headers = self.table.header().into_iter().flat_map(|row| row.cell_iter());
        let names: Vec<String> = headers.map(|header| header.content()).collect();
        let values = self.table.row_iter().flat_map(|row| row.cell_iter()).map(|cell| cell.content());
        let fields = names.iter().map(String::as_str).zip(values).filter(|(_, value)| value != EMPTY);
        Table::of_fields(&fields.collect::<Vec<_>>())
    }

    pub(super) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.table.add_row(
            cells.into_iter().map(|cell| if cell.is_empty() { EMPTY.to_owned() } else { one_line(&cell) }),
        );
    }

    /// For rows that people search with grep: without a terminal, each has all its columns on one line.
    pub(super) fn keep_whole_in_pipes(&mut self) {
        self.is_whole = !io::IsTerminal::is_terminal(&io::stdout());
    }

    /// Leaves a column out if no row has a value in it.
    pub(super) fn omit_if_empty(&mut self, header: &str) {
        let mut headers = self.table.header().into_iter().flat_map(|row| row.cell_iter());
        let column = headers.position(|cell| cell.content() == header);
        let is_empty = |column: &usize| {
            self.table.column_cells_iter(*column).flatten().all(|cell| cell.content() == EMPTY)
        };
        let column = column.filter(is_empty);
        self.omitted.extend(column);
    }

    /// A column is never so narrow that it breaks a word, unless the word is very long.
    fn narrowest(&self, column: usize) -> usize {
        let cells = self.table.column_cells_iter(column).flatten();
        let longest = cells.flat_map(|cell| cell.content().split(' ').map(|word| word.chars().count()).max());
        longest.max().unwrap_or_default().clamp(WRAPPED_MIN, WORD_MAX)
    }

    /// The table with at most `width` characters a line.
    pub(super) fn fitted(&self, width: usize) -> String {
        let mut table = self.table.clone();
        let mut widths: Vec<usize> = table.column_max_content_widths().into_iter().map(usize::from).collect();
        // A column that was left out has no width.
        let taken = |widths: &[usize]| {
            let shown = widths.iter().filter(|width| **width > 0);
            shown.map(|width| width + usize::from(GAP)).sum::<usize>().saturating_sub(GAP.into())
        };
        let is_empty = |column: &usize| {
            self.table.row_count() > 0
                && self.table.column_cells_iter(*column).flatten().all(|cell| cell.content() == EMPTY)
        };
        let empty = (0..widths.len()).filter(is_empty);
        for column in self.omitted.iter().copied().chain(empty).chain(self.optional.iter().rev().copied()) {
            if taken(&widths) <= width && !self.omitted.contains(&column) {
                break;
            }
            widths[column] = 0;
            if let Some(column) = table.column_mut(column) {
                column.set_constraint(ColumnConstraint::Hidden);
            }
        }
        // The widest column becomes narrower until it is as wide as another one, and so on.
        let mut wrapped = BTreeSet::new();
        while taken(&widths) > width {
            let can_shrink = |column: &usize| widths[*column] > self.narrowest(*column);
            let shrinking = self.texts.iter().copied().filter(can_shrink);
            let Some(widest) = shrinking.max_by_key(|column| widths[*column]) else { break };
            widths[widest] -= 1;
            wrapped.insert(widest);
        }
        for column in wrapped {
            if let Some(shown) = table.column_mut(column)
                && let Ok(wide) = u16::try_from(widths[column])
            {
                shown.set_constraint(ColumnConstraint::Absolute(Width::Fixed(wide + GAP)));
            }
        }
        table.trim_fmt()
    }
}

impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.fitted(if self.is_whole { usize::MAX } else { Terminal::of_stdout().width }))
    }
}

fn one_line(text: &str) -> String {
    message(&text.replace('\n', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_aligned_and_have_no_control_characters() {
        let mut table = Table::new(&["NAME", ">READY", "WHY"]);
        table.row(["alpha".into(), "2".into(), "a\nb\u{1b}[31m".into()]);
        table.row(["b".into(), "10".into(), String::new()]);
        assert_eq!(table.to_string(), "NAME   READY  WHY\nalpha      2  a b [31m\nb         10  -");
        let mut table = Table::new(&["NAME", "?>MEMORY", "?CAUSE", "?VERSION", "WHY"]);
        let why = "the image could not be pulled from its registry";
        table.row(["alpha".into(), "128 MiB".into(), String::new(), "3".into(), why.into()]);
        for (width, expected) in [
            (
                90,
                "NAME    MEMORY  CAUSE  VERSION  WHY\nalpha  128 MiB  -      3        the image could not be pulled from its registry",
            ),
            (
                74,
                "NAME    MEMORY  VERSION  WHY\nalpha  128 MiB  3        the image could not be pulled from its registry",
            ),
            (60, "NAME   WHY\nalpha  the image could not be pulled from its registry"),
            (40, "NAME   WHY\nalpha  the image could not be pulled\n       from its registry"),
        ] {
            let shown = table.fitted(width);
            assert_eq!(shown, expected, "{width}\n{shown}");
        }
        let fields = [("Name", "a".into()), ("Gone", String::new()), ("Owner", "r\u{7}".into())];
        assert_eq!(Table::of_fields(&fields), "Name   a\nOwner  r");
    }
}
