//! Fits a table to the width of a terminal. It first shortens times and hashes, then drops columns, and
//! finally truncates or wraps text.
//!
//! The first ID column is never shortened, because users copy IDs. A table is never widened, and one that
//! fits is left unchanged. `--output wide` disables all of this.

use bowline_node::BackupId;
use bowline_types::Timestamp;
use uuid::Uuid;

/// The number of spaces between columns.
pub(super) const COLUMN_GAP: usize = 2;
/// The minimum width to which text is truncated.
const TEXT_CHARS_MIN: usize = 12;
/// The minimum width to which sentences are wrapped.
const SENTENCE_CHARS_MIN: usize = 20;
/// The number of characters kept of a hash, or of an ID other than the row's own.
const ID_CHARS: usize = 8;
/// The length of the hash prefix that identifies an API key.
const KEY_PREFIX_CHARS: usize = 16;
/// The lengths of `2025-12-20 17:51:10` (`TIME_CHARS`) and of its date with the following space
/// (`DATE_CHARS`).
const TIME_CHARS: usize = 19;
const DATE_CHARS: usize = 11;

/// The kind of content in a column, which determines how it may be shortened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ColumnKind {
    Id,
    Time,
    /// A time already shortened to seconds. Its date may be dropped.
    ShortTime,
    Hash,
    /// Prose, which may be wrapped.
    Sentences,
    /// Other text, which may be truncated.
    Text,
}

struct TableColumn {
    title: String,
    cells: Vec<String>,
    kind: ColumnKind,
}

/// Narrows a table to at most `chars_max` characters per line, as far as its IDs allow. Also returns the width at
/// which the last column must be wrapped, if it has long sentences.
pub(super) fn fit_to_width(
    header: Vec<String>,
    rows: Vec<Vec<String>>,
    chars_max: usize,
) -> (Vec<String>, Vec<Vec<String>>, Option<usize>) {
    let count = rows.len();
    let mut columns: Vec<TableColumn> = header
        .into_iter()
        .map(|title| TableColumn { title, cells: Vec::new(), kind: ColumnKind::Text })
        .collect();
    for row in rows {
        for (column, cell) in columns.iter_mut().zip(row) {
            column.cells.push(cell);
        }
    }
    let is_too_wide = total_width(columns.iter().map(TableColumn::width)) > chars_max;
    let wrap_width = if is_too_wide { narrow(&mut columns, chars_max) } else { None };
    let rows = (0..count).map(|row| columns.iter().map(|column| column.cells[row].clone()).collect());
    (columns.iter().map(|column| column.title.clone()).collect(), rows.collect(), wrap_width)
}

fn narrow(columns: &mut Vec<TableColumn>, chars_max: usize) -> Option<usize> {
    let last = columns.len().saturating_sub(1);
    let mut has_id = false;
    for (at, column) in columns.iter_mut().enumerate() {
        let is_prefix = |cell: &String| {
            cell.len() == KEY_PREFIX_CHARS && cell.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        column.kind = match at == 0 && column.cells.iter().all(is_prefix) {
            true => ColumnKind::Id,
            false => detect_column_kind(&column.cells, at == last),
        };
        let is_own_id = column.kind == ColumnKind::Id && !has_id;
        has_id |= is_own_id;
        if !is_own_id {
            column.shorten();
        }
    }
    while columns.len() > 1 && total_width(columns.iter().map(TableColumn::width_min)) > chars_max {
        let at = column_to_drop(columns);
        columns.remove(at);
    }
    let mut widths: Vec<usize> = columns.iter().map(TableColumn::width).collect();
    while total_width(widths.iter().copied()) > chars_max {
        let may_shrink = (0..widths.len()).filter(|at| widths[*at] > columns[*at].width_min());
        let Some(widest) = may_shrink.max_by_key(|at| widths[*at]) else { break };
        widths[widest] = match columns[widest].kind {
            ColumnKind::ShortTime => columns[widest].width_min(),
            _ => widths[widest] - 1,
        };
    }
    for (column, width) in columns.iter_mut().zip(&widths) {
        column.fit(*width);
    }
    let has_sentences = columns.last().is_some_and(|column| column.kind == ColumnKind::Sentences);
    if has_sentences { widths.pop() } else { None }
}

/// Chooses the column to drop: a time, else a hash, else the last one. The row's own ID is never dropped.
fn column_to_drop(columns: &[TableColumn]) -> usize {
    let own_id = columns.iter().position(|column| column.kind == ColumnKind::Id);
    let others = (1..columns.len()).filter(|at| Some(*at) != own_id);
    let rank = |at: &usize| match columns[*at].kind {
        ColumnKind::Time => (2, *at),
        ColumnKind::Hash => (1, *at),
        ColumnKind::Id | ColumnKind::ShortTime | ColumnKind::Sentences | ColumnKind::Text => (0, *at),
    };
    others.max_by_key(rank).unwrap_or(0)
}

fn total_width(widths: impl Iterator<Item = usize>) -> usize {
    widths.map(|width| width + COLUMN_GAP).sum::<usize>().saturating_sub(COLUMN_GAP)
}

fn detect_column_kind(cells: &[String], is_last: bool) -> ColumnKind {
    let non_empty_cells: Vec<&str> =
        cells.iter().map(String::as_str).filter(|cell| !matches!(*cell, "" | "-")).collect();
    let all =
        |is: fn(&str) -> bool| !non_empty_cells.is_empty() && non_empty_cells.iter().all(|cell| is(cell));
    let is_sentence = |cell: &&str| cell.split(' ').nth(3).is_some() && !cell.starts_with(['{', '[', '"']);
    if all(|cell| cell.len() == 36 && Uuid::try_parse(cell).is_ok())
        || all(|cell| cell.parse::<BackupId>().is_ok())
    {
        ColumnKind::Id
    } else if all(|cell| cell.parse::<Timestamp>().is_ok()) {
        ColumnKind::Time
    } else if all(|cell| cell.len() == TIME_CHARS && format!("{cell}Z").parse::<Timestamp>().is_ok()) {
        ColumnKind::ShortTime
    } else if all(|cell| {
        cell.len() >= 40 && cell.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'x')
    }) {
        ColumnKind::Hash
    } else if is_last && non_empty_cells.iter().any(is_sentence) {
        ColumnKind::Sentences
    } else {
        ColumnKind::Text
    }
}

impl TableColumn {
    fn width(&self) -> usize {
        let cells = self.cells.iter().map(|cell| cell.chars().count()).max();
        cells.unwrap_or(0).max(self.title.chars().count())
    }

    fn width_min(&self) -> usize {
        let least = match self.kind {
            ColumnKind::Id | ColumnKind::Time | ColumnKind::Hash => return self.width(),
            ColumnKind::ShortTime => TIME_CHARS - DATE_CHARS,
            ColumnKind::Sentences => SENTENCE_CHARS_MIN,
            ColumnKind::Text => TEXT_CHARS_MIN,
        };
        self.width().min(least.max(self.title.chars().count()))
    }

    fn shorten(&mut self) {
        for cell in self.cells.iter_mut().filter(|cell| !matches!(cell.as_str(), "" | "-")) {
            match self.kind {
                ColumnKind::Id => *cell = truncate(cell, ID_CHARS + 1),
                ColumnKind::Hash => {
                    let digits = cell.strip_prefix("0x").map_or(ID_CHARS, |_| ID_CHARS + 2);
                    *cell = truncate(cell, digits + 1);
                }
                ColumnKind::Time => *cell = short_time(cell),
                ColumnKind::ShortTime | ColumnKind::Sentences | ColumnKind::Text => {}
            }
        }
    }

    fn fit(&mut self, width: usize) {
        for cell in &mut self.cells {
            if cell.chars().count() > width {
                *cell = match self.kind {
                    ColumnKind::ShortTime => cell.chars().skip(DATE_CHARS).collect(),
                    ColumnKind::Sentences => continue,
                    ColumnKind::Id | ColumnKind::Time | ColumnKind::Hash | ColumnKind::Text => {
                        truncate(cell, width)
                    }
                };
            }
        }
    }
}

/// Formats a timestamp in UTC to the second, such as `2025-12-20 17:51:10`. Other text is returned unchanged.
pub fn short_time(text: &str) -> String {
    match text.parse::<Timestamp>() {
        Ok(time) => time.to_string().replacen('T', " ", 1).chars().take(TIME_CHARS).collect(),
        Err(_) => text.to_owned(),
    }
}

/// Truncates text to `chars_max` characters, ending with `…` if anything was removed.
pub fn truncate(text: &str, chars_max: usize) -> String {
    if text.chars().count() <= chars_max {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(chars_max.saturating_sub(1)).collect();
    short.push('…');
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "64527dd3-a654-4410-9327-e58a1492ce77";
    const TIME: &str = "2025-12-20T17:51:10.243123+00:00";

    /// Returns the fitted cells and the printed table, which must fit 80 columns.
    fn fit_and_render(header: &[&str], row: &[&str]) -> (Vec<String>, Vec<String>, String) {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let (header, mut rows, wrap_width) = fit_to_width(owned(header), vec![owned(row)], 80);
        let table = crate::output::render(Some(header.clone()), rows.clone(), wrap_width);
        assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
        (header, rows.remove(0), table)
    }

    fn fit(header: &[&str], row: &[&str]) -> (Vec<String>, Vec<String>) {
        let (header, row, _) = fit_and_render(header, row);
        (header, row)
    }

    #[test]
    fn backup_id_is_never_truncated() {
        let id = "20251220T175110243Z-0a1b2c3d";
        let (_, row) = fit(&["ID", "WHEN", "A", "B"], &[id, TIME, &"y".repeat(30), &"z".repeat(30)]);
        assert_eq!(row[0], id);
    }

    #[test]
    fn api_key_prefix_is_never_truncated() {
        let (_, row) =
            fit(&["PREFIX", "AGENT", "A", "B"], &["8503bf81a86b0c1d", ID, &"y".repeat(30), &"z".repeat(30)]);
        assert_eq!(row[..2], ["8503bf81a86b0c1d", "64527dd3…"]);
    }

    #[test]
    fn a_table_that_fits_stays_as_it_is() {
        let (header, row) = fit(&["ID", "AT"], &[ID, TIME]);
        assert_eq!(
            (header, row),
            (vec!["ID".to_owned(), "AT".to_owned()], vec![ID.to_owned(), TIME.to_owned()])
        );
    }

    #[test]
    fn wide_table_keeps_first_id_whole_and_drops_time_columns_first() {
        let (header, row) = fit(&["STORE", "TENANT", "HEAD", "AT"], &[ID, ID, "12", TIME]);
        assert_eq!(header, ["STORE", "TENANT", "HEAD", "AT"]);
        assert_eq!(row, [ID, "64527dd3…", "12", "2025-12-20 17:51:10"]);
        let reason = "agent_key_not_registered";
        let (header, row) =
            fit(&["ID", "STATUS", "REASON", "TYPE", "AT"], &[ID, "pending", reason, "order.paid", TIME]);
        assert_eq!(header, ["ID", "STATUS", "REASON", "TYPE"]);
        assert!(row[0] == ID && row[2].ends_with('…') && row[3] == "order.paid", "{row:?}");
    }

    #[test]
    fn date_is_dropped_before_text_is_truncated() {
        let problem = "the agent failed in this call";
        let (header, row) = fit(
            &["MESSAGE", "AGENT", "REASON", "TRIES", "DIED AT", "PROBLEM"],
            &[ID, "crasher", "handler_failed", "1", "2025-12-20 17:51:10", problem],
        );
        assert_eq!(header, ["MESSAGE", "AGENT", "REASON", "TRIES", "DIED AT"]);
        assert_eq!(row, [ID, "crasher", "handler_failed", "1", "17:51:10"]);
    }

    #[test]
    fn text_in_the_last_column_is_wrapped_between_words() {
        let sentence = "agent 64527dd3-a654-4410-9327-e58a1492ce77 made it and signed it with its key 1";
        let (_, _, table) = fit_and_render(&["WHEN", "CHAPTER", "WHAT"], &[TIME, "created", sentence]);
        let start = table.find("WHAT").unwrap();
        let parts: Vec<&str> = table.lines().skip(1).map(|line| &line[start..]).collect();
        assert!(parts.len() > 1, "{table}");
        assert_eq!(parts.join(" "), sentence);
    }
}
