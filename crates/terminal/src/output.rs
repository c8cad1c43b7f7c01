//! Command output: data goes to stdout and messages go to stderr.
//!
//! Text from a server or a file may contain control characters that a terminal would interpret. `shown`
//! escapes them in every table cell, and messages and lines for a terminal keep only line breaks and tabs. If
//! the reader closes the pipe, the command ends without an error.

use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::sync::{LazyLock, OnceLock};

use clap::ValueEnum;
use comfy_table::{ColumnConstraint, Table, Width, presets};

use crate::columns::{COLUMN_GAP, fit_to_width};
use crate::exit::{CommandError, CommandExitCode};

/// The output format: tables for people, or the API's own JSON. The variants have no doc comments,
/// because they would make clap's help twice as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CliOutputFormat {
    // Lines of at most `LINE_CHARS_MAX` characters.
    Table,
    // Every column, with nothing truncated to fit the terminal.
    Wide,
    Json,
}

/// The output format. It is global because the process has only one stdout.
static FORMAT: OnceLock<CliOutputFormat> = OnceLock::new();

/// The line width that every terminal supports.
pub const LINE_CHARS_MAX: usize = 80;

/// The maximum length of a cell; longer text ends with `…`. It is long enough for any server message.
const CELL_CHARS_MAX: usize = 400;

/// Sets the output format, once. If it is never set, tables are wide, as in the original sequencer's tool.
pub fn set_format(format: CliOutputFormat) {
    // Only the first call has an effect, but tests may call this repeatedly.
    let _ = FORMAT.set(format);
}

/// The format of this process.
pub fn format() -> CliOutputFormat {
    FORMAT.get().copied().unwrap_or(CliOutputFormat::Wide)
}

/// A range of numbers in words: `4 to 9`, or `4`.
pub fn range(start: u64, end: u64) -> String {
    if start == end { start.to_string() } else { format!("{start} to {end}") }
}

/// A number with its noun: `1 event`, `2 events`.
pub fn pluralize(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Prints one line of data. Control characters are escaped only if stdout is a terminal.
pub fn line(text: &str) -> Result<(), CommandError> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    let text = if *IS_TERMINAL { escape_control_chars(text) } else { Cow::Borrowed(text) };
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.write_all(b"\n")).map_err(stdout_failure)
}

/// Prints bytes unchanged.
pub fn raw(bytes: &[u8]) -> Result<(), CommandError> {
    io::stdout().lock().write_all(bytes).map_err(stdout_failure)
}

/// Flushes stdout. Commands that follow a stream call this before they wait.
pub fn flush() -> Result<(), CommandError> {
    io::stdout().lock().flush().map_err(stdout_failure)
}

/// Prints the option that fetches the next page of a list, if there is one.
pub fn print_next_page_hint(cursor: Option<impl Display>) {
    if let Some(cursor) = cursor {
        print_message(&format!("there are more; continue with --cursor {cursor}"));
    }
}

/// Prints a message for the user on stderr.
pub fn print_message(text: &str) {
    // Ignore errors, because a closed stderr has no reader.
    let _ = writeln!(io::stderr().lock(), "{}", escape_control_chars(text));
}

/// Escapes control characters as in JSON, except for line breaks and tabs.
fn escape_control_chars(text: &str) -> Cow<'_, str> {
    let is_command = |char: char| char.is_control() && !matches!(char, '\n' | '\t');
    if !text.contains(is_command) {
        return Cow::Borrowed(text);
    }
    let escaped =
        |char| if is_command(char) { format!("\\u{:04x}", u32::from(char)) } else { char.to_string() };
    text.chars().map(escaped).collect()
}

fn stdout_failure(error: io::Error) -> CommandError {
    match error.kind() {
        ErrorKind::BrokenPipe => CommandError::broken_pipe(),
        _ => CommandError::new(CommandExitCode::Usage, format!("cannot write to stdout: {error}")),
    }
}

/// Prints rows under a header, in lines of 80 characters unless the format is wide.
pub fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), CommandError> {
    let header = header.map(str::to_uppercase).to_vec();
    let rows = rows.into_iter().map(sanitize_row).collect();
    let (header, rows, wrap_width) = match format() {
        CliOutputFormat::Table => fit_to_width(header, rows, LINE_CHARS_MAX),
        CliOutputFormat::Wide | CliOutputFormat::Json => (header, rows, None),
    };
    raw(render(Some(header), rows, wrap_width).as_bytes())
}

/// Formats rows with all of their columns, whatever the format of the process.
pub fn wide_table(header: &[String], rows: Vec<Vec<String>>) -> String {
    let header = header.iter().map(|name| sanitize(&name.to_uppercase(), CELL_CHARS_MAX)).collect();
    let rows = rows.into_iter().map(|row| row.iter().map(|cell| sanitize(cell, CELL_CHARS_MAX)).collect());
    render(Some(header), rows.collect(), None)
}

/// Prints name and value pairs, one per line.
pub fn fields<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> Result<(), CommandError> {
    let rows = pairs.into_iter().map(|(name, value)| sanitize_row([name.to_owned(), value]));
    raw(render(None, rows.collect(), None).as_bytes())
}

fn sanitize_row<const N: usize>(row: [String; N]) -> Vec<String> {
    row.map(|cell| sanitize(&cell, CELL_CHARS_MAX)).to_vec()
}

/// Lays out a table. `wrap_width` limits its last column.
pub(crate) fn render(
    header: Option<Vec<String>>,
    rows: Vec<Vec<String>>,
    wrap_width: Option<usize>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if let Some(header) = header {
        table.set_header(header);
    }
    for row in rows {
        table.add_row(row);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, COLUMN_GAP as u16));
    }
    if let Some((column, width)) = table.column_iter_mut().last().zip(wrap_width) {
        column.set_constraint(ColumnConstraint::UpperBoundary(Width::Fixed((width + COLUMN_GAP) as u16)));
    }
    let mut text = table.trim_fmt();
    text.push('\n');
    text
}

/// Makes text safe for a terminal by escaping control characters, and truncates it to `chars_max` characters.
pub fn sanitize(text: &str, chars_max: usize) -> String {
    let mut safe = String::with_capacity(text.len().min(chars_max));
    for (count, char) in text.chars().enumerate() {
        if count == chars_max {
            safe.push('…');
            break;
        }
        if char.is_control() || matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            // Writing to a string does not fail.
            let _ = write!(safe, "{}", char.escape_default());
        } else {
            safe.push(char);
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_without_trailing_blanks() {
        let row = |cells: [&str; 2]| sanitize_row(cells.map(str::to_owned));
        let rows = vec![row(["1", "order"]), row(["100", "x"])];
        assert_eq!(render(Some(row(["SEQ", "TYPE"])), rows, None), "SEQ  TYPE\n1    order\n100  x\n");
        assert_eq!(render(None, vec![row(["head", "7"])], None), "head  7\n");
    }

    #[test]
    fn ranges_and_counts_are_formatted_as_phrases() {
        assert_eq!((range(1, 6), range(7, 7)), ("1 to 6".to_owned(), "7".to_owned()));
        let events = |count| pluralize(count, "event", "events");
        assert_eq!([events(0), events(1), events(2)], ["0 events", "1 event", "2 events"]);
    }

    #[test]
    fn untrusted_control_characters_are_escaped() {
        assert_eq!(sanitize("a\u{1b}[2Jb\n", 20), "a\\u{1b}[2Jb\\n");
        assert_eq!(sanitize("äöü", 2), "äö…");
        assert_eq!(escape_control_chars("a\u{1b}[2J\u{9b}\r\n\tb"), "a\\u001b[2J\\u009b\\u000d\n\tb");
        let row = sanitize_row(["\u{1b}]0;owned\u{7}".to_owned()]);
        assert!(!render(None, vec![row], None).contains('\u{1b}'));
    }
}
