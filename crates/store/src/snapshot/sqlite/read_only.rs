//! Opens an SQLite file for reading, also in a folder that cannot be written.

use std::path::Path;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use rusqlite::{Connection, ErrorCode, OpenFlags};

use super::companion_path;
use crate::StoreError;
use crate::sqlite::pool::to_store_error;

pub(crate) fn open_read_only(path: &Path) -> Result<Connection, StoreError> {
    match begin(path, false) {
        Err(error) if is_unwritable(&error) && !companion_path(path, "-wal").exists() => begin(path, true),
        opened => opened,
    }
    .map_err(|e| to_store_error(&e))
}

fn begin(path: &Path, immutable: bool) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = if immutable {
        Connection::open_with_flags(immutable_uri(path), flags | OpenFlags::SQLITE_OPEN_URI)?
    } else {
        Connection::open_with_flags(path, flags)?
    };
    connection.execute_batch("PRAGMA busy_timeout = 10000; PRAGMA cache_size = -16384; BEGIN")?;
    // The snapshot is established by the first read, not by `BEGIN`.
    connection.query_row("SELECT count(*) FROM sqlite_schema", (), |_| Ok(()))?;
    Ok(connection)
}

fn is_unwritable(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::CannotOpen | ErrorCode::ReadOnly))
}

/// Builds the URI that opens a file as immutable, escaping characters that are special in a URI.
fn immutable_uri(path: &Path) -> String {
    const SPECIAL: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');
    format!("file:{}?immutable=1", percent_encode(path.as_os_str().as_encoded_bytes(), SPECIAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn immutable_database_opens_with_special_characters_in_its_file_name() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("données 100%?#.db");
        Connection::open(&path).unwrap().execute_batch("CREATE TABLE notes (text)").unwrap();
        let connection = begin(&path, true).unwrap();
        connection.execute_batch("SELECT * FROM notes").unwrap();
    }
}
