//! Reads CSV with a row of headings, as spreadsheets save it in any locale.
//!
//! The delimiter is a comma, a semicolon or a tab, or the one in Excel's `sep=` line. Cells are trimmed and blank rows skipped.
//! A row with too many or too few cells is an error, because its values may be in the wrong columns.

use std::io::Read as _;

use csv::{ReaderBuilder, StringRecord};

const COLUMNS_MAX: usize = 500;
/// The headings of an export must appear within this many lines.
const TITLE_LINES_MAX: usize = 20;
/// The maximum size of a row. The reader allocates eight bytes per delimiter, so checking the column count
/// after parsing would not bound memory.
const ROW_BYTES_MAX: u64 = 256 << 10;

/// A parsed CSV file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsvTable {
    /// The first row.
    pub headings: Vec<String>,
    /// The other rows, each with the number of its first line and as many cells as there are headings.
    pub rows: Vec<(usize, StringRecord)>,
}

impl CsvTable {
    /// Decodes and parses a file.
    ///
    /// # Errors
    /// Returns a message that describes the problem and its location.
    pub fn parse(bytes: &[u8], rows_max: usize) -> Result<Self, String> {
        let text = decode(bytes)?;
        Self::parse_text(&normalize_line_endings(&text), rows_max)
    }

    /// Like [`Self::parse`], but for a report exported by another program, which may
    /// have a title above its headings. The headings are the first line with a cell that `is_key_heading`
    /// accepts.
    ///
    /// # Errors
    /// Returns a message that describes the problem and its location.
    pub fn parse_export(
        bytes: &[u8],
        rows_max: usize,
        is_key_heading: impl Fn(&str) -> bool,
    ) -> Result<Self, String> {
        let text = decode(bytes)?;
        let text = normalize_line_endings(&text);
        Self::parse_text(&blank_title_lines(&text, is_key_heading), rows_max)
    }

    fn parse_text(text: &str, rows_max: usize) -> Result<Self, String> {
        let (delimiter, body) = match text.as_bytes() {
            [b's', b'e', b'p', b'=', delimiter, b'\n', rest @ ..] => (*delimiter, rest),
            all => (detect_delimiter(text), all),
        };
        let mut reader = ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .from_reader(body.take(ROW_BYTES_MAX));
        let mut table = Self { headings: Vec::new(), rows: Vec::new() };
        let mut record = StringRecord::new();
        let mut number = 1;
        let mut counted = 0;
        loop {
            reader.get_mut().set_limit(ROW_BYTES_MAX);
            let has_record = reader.read_record(&mut record);
            // The limit looks like the end of the file to the reader, so its result would be a truncated row.
            if reader.get_ref().limit() == 0 {
                return Err(format!(
                    "row {number} is longer than {ROW_BYTES_MAX} bytes, or has a quotation mark that is not closed"
                ));
            }
            if !has_record.map_err(|error| error.to_string())? {
                break;
            }
            // A record's position precedes the blank lines that the reader skipped.
            let end = reader.position().byte() as usize;
            let source = &body[counted..end];
            let blank = source.iter().take_while(|byte| **byte == b'\n').count();
            let first = number + blank;
            number += source.iter().filter(|byte| **byte == b'\n').count();
            counted = end;
            if source.iter().filter(|byte| **byte == b'"').count() % 2 == 1
                && record.iter().any(|cell| cell.contains('\n'))
            {
                return Err(format!("row {first} has a quotation mark that is not closed"));
            }
            if record.len() > COLUMNS_MAX {
                return Err(format!("row {first} has more than {COLUMNS_MAX} columns"));
            }
            table.push(first, record.iter().map(str::trim).collect())?;
            if table.rows.len() > rows_max {
                return Err(format!("it has more than {rows_max} rows"));
            }
        }
        if table.headings.is_empty() { Err("it is empty".to_owned()) } else { Ok(table) }
    }

    fn push(&mut self, number: usize, mut cells: Vec<&str>) -> Result<(), String> {
        let found = cells.len();
        let expected = self.headings.len();
        while cells.last().is_some_and(|cell| cell.is_empty()) {
            cells.pop();
        }
        if cells.is_empty() {
            return Ok(());
        }
        if expected == 0 {
            self.headings = cells.into_iter().map(str::to_owned).collect();
        } else if found < expected || cells.len() > expected {
            return Err(format!(
                "row {number} has {found} cells, but the first row, which must have the headings, has {expected}"
            ));
        } else {
            cells.resize(expected, "");
            let mut row = StringRecord::with_capacity(cells.iter().map(|cell| cell.len()).sum(), expected);
            row.extend(cells);
            self.rows.push((number, row));
        }
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err("it is a workbook; save it as CSV UTF-8".to_owned());
    }
    crate::decode(bytes).map_err(|error| format!("{error}, which Excel calls \"CSV UTF-8\""))
}

fn normalize_line_endings(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Empties the lines above the headings, so that the rows keep their numbers. Without such headings, nothing changes.
fn blank_title_lines(text: &str, is_key_heading: impl Fn(&str) -> bool) -> String {
    let has_heading = |line: &str| {
        line.split([',', ';', '\t', '|']).any(|cell| is_key_heading(cell.trim().trim_matches('"')))
    };
    let title_lines = text.lines().take(TITLE_LINES_MAX).position(has_heading).unwrap_or(0);
    let mut result = String::with_capacity(text.len());
    for (index, line) in text.split_inclusive('\n').enumerate() {
        let is_title = index < title_lines && !(index == 0 && line.starts_with("sep="));
        result.push_str(if is_title { "\n" } else { line });
    }
    result
}

/// Returns the candidate delimiter that occurs most often outside quotes in the first non-blank line.
fn detect_delimiter(text: &str) -> u8 {
    let line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let count = |candidate: &u8| {
        line.split('"').step_by(2).flat_map(str::bytes).filter(|byte| byte == candidate).count()
    };
    [b'\t', b';', b','].into_iter().max_by_key(count).unwrap_or(b',')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_delimiters_parse_to_the_same_table() {
        let expected = CsvTable::parse("a,b\n\"Müller, Ann\",\n".as_bytes(), 9).unwrap();
        assert_eq!(expected.rows, [(2, StringRecord::from(vec!["Müller, Ann", ""]))]);
        let utf16: Vec<u8> =
            "\u{feff}a\tb\r\nMüller, Ann\t\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            "\u{feff}a;b;;\r\n Müller, Ann ;;;\r\n;;;\r\n\r\n",
            "sep=|\r\na|b\r\nMüller, Ann|",
            "a;b\rMüller, Ann;\r",
        ];
        for bytes in texts.map(str::as_bytes).into_iter().chain([&utf16[..]]) {
            assert_eq!(CsvTable::parse(bytes, 9).as_ref(), Ok(&expected), "{bytes:?}");
        }
    }

    #[test]
    fn an_export_may_have_a_title_row_but_no_code_page() {
        let parse = |bytes: &[u8]| CsvTable::parse_export(bytes, 9, |heading| heading == "mail");
        let table = parse("Staff, all sites\r\n\r\nname;mail\r\nMüller €;m\r\n".as_bytes()).unwrap();
        assert_eq!(table.headings, ["name", "mail"]);
        assert_eq!(table.rows, [(4, StringRecord::from(vec!["Müller €", "m"]))]);
        // Damaged UTF-8, Windows-1251, and "Yılmaz" in Windows-1254, which Windows-1252 would read as "Yýlmaz".
        for bytes in [&b"mail\n\xc3\xbc \xfc"[..], b"mail\n\xc8\xe2\xe0\xed", b"mail\nY\xfdlmaz"] {
            assert!(parse(bytes).unwrap_err().contains("line 2 is not UTF-8"), "{bytes:?}");
        }
    }

    #[test]
    fn the_size_limit_applies_to_each_row() {
        let problem =
            CsvTable::parse(format!("a,b\n1,2\n{}", ",".repeat(9 << 20)).as_bytes(), 9).unwrap_err();
        assert!(problem.starts_with("row 3 is longer than"), "{problem}");
        let row = format!("1,{}\n", "ü".repeat(100_000));
        let table = CsvTable::parse(format!("a,b\n{}", row.repeat(5)).as_bytes(), 9).unwrap();
        assert_eq!(table.rows.iter().map(|(_, cells)| cells[1].len()).collect::<Vec<_>>(), [200_000; 5]);
    }

    #[test]
    fn file_with_misaligned_columns_is_rejected() {
        for (bytes, expected) in [
            (&b"a,b\n1,2\n\nx,y,z\n"[..], "row 4 has 3 cells"),
            (b"a,b\n\"1\n1\",2\nx\n", "row 4 has 1 cells"),
            (b"a,b\n1,\"2\n3,4\n", "row 2 has a quotation mark"),
            (b"a,b\nM\xfcller,2\n", "line 2 is not UTF-8"),
            (b"a\n1\n2\n3\n", "more than 2 rows"),
            (b"PK\x03\x04", "workbook"),
            (b"\n", "empty"),
        ] {
            let problem = CsvTable::parse(bytes, 2).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
