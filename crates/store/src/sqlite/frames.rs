//! A commit whose frames reach the write-ahead log in few writes. All unsafe code of this crate.
//!
//! SQLite writes each page with two system calls, one for the frame's header and one for the page. For the time of one commit, the
//! log's file gets methods that gather frames which follow each other. The file gets the same bytes in the same order.
//!
//! Gathering ends with the frame that marks the commit, so all is written, and any error is known, before SQLite syncs the log or
//! shows the frames to readers. See <https://sqlite.org/fileformat2.html#walformat> and <https://sqlite.org/c3ref/io_methods.html>.

#![allow(unsafe_code, reason = "SQLite has no other interface to its files")]

use std::cell::RefCell;
use std::ffi::{c_int, c_void};

use rusqlite::Connection;
use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

/// Bytes of one write: SQLite's largest page, which each of its file systems takes.
const WRITE_BYTES_MAX: usize = 64 << 10;

const FRAME_HEADER_BYTES: usize = 24;

/// Commits the connection's transaction. After an error the caller rolls it back.
///
/// This is for the store's writer, which has a write-ahead log. It must not get a connection whose journal is in memory.
pub(crate) fn commit(connection: &Connection) -> rusqlite::Result<()> {
    let mut commit = connection.prepare_cached("COMMIT")?;
    let Some((file, own)) = log_of(connection) else { return commit.execute(()).map(drop) };
    // SAFETY: the methods of an open file stay where they are.
    let methods =
        sqlite3_io_methods { xWrite: Some(write), xRead: Some(read), xSync: Some(sync), ..unsafe { *own } };
    let log = Log { methods, own, file, gathered: RefCell::default() };
    // SAFETY: only this thread uses the connection, and `log` does not move before it is dropped, which takes the methods back.
    unsafe { (*file).pMethods = (&raw const log).cast() };
    commit.execute(()).map(drop)
}

/// The open file of the log, and its methods. A commit does not free it.
fn log_of(connection: &Connection) -> Option<(*mut sqlite3_file, *const sqlite3_io_methods)> {
    let mut file: *mut sqlite3_file = std::ptr::null_mut();
    // SAFETY: the connection is open, and this operation writes one pointer, to a file of that connection.
    let methods = unsafe {
        let operation = ffi::SQLITE_FCNTL_JOURNAL_POINTER;
        ffi::sqlite3_file_control(connection.handle(), c"main".as_ptr(), operation, (&raw mut file).cast());
        file.as_ref()?.pMethods
    };
    (!methods.is_null()).then_some((file, methods))
}

/// The log during one commit. Its methods come first, so the file's pointer to them leads to the rest.
#[repr(C)]
struct Log {
    methods: sqlite3_io_methods,
    own: *const sqlite3_io_methods,
    file: *mut sqlite3_file,
    gathered: RefCell<Gathered>,
}

impl Log {
    /// SAFETY: the file has the methods of a `Log`, and the reference ends with the call of one of them.
    unsafe fn of<'a>(file: *mut sqlite3_file) -> &'a Self {
        unsafe { &*(*file).pMethods.cast() }
    }

    fn write_through(&self, bytes: &[u8], offset: i64) -> Result<(), c_int> {
        // SAFETY: the file is open, and this is its own method.
        let code = unsafe {
            let write = (*self.own).xWrite.ok_or(ffi::SQLITE_IOERR_WRITE)?;
            write(self.file, bytes.as_ptr().cast(), bytes.len() as c_int, offset)
        };
        if code == SQLITE_OK { Ok(()) } else { Err(code) }
    }

    fn flush(&self) -> Result<(), c_int> {
        self.gathered.borrow_mut().flush(&mut |bytes, offset| self.write_through(bytes, offset))
    }
}

/// Frames that are still gathered are those of a commit that has failed. They are never written: another one may have their place.
impl Drop for Log {
    fn drop(&mut self) {
        // SAFETY: the file lives as long as the connection's log. A rollback journal would be closed by now, and has no methods.
        unsafe {
            if (*self.file).pMethods == &raw const self.methods {
                (*self.file).pMethods = self.own;
            }
        }
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    from: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: SQLite has found this method in the file, and `from` has that length.
    let (log, bytes) = unsafe { (Log::of(file), std::slice::from_raw_parts(from.cast(), length as usize)) };
    let written =
        log.gathered.borrow_mut().write(bytes, offset, &mut |bytes, offset| log.write_through(bytes, offset));
    written.err().unwrap_or(SQLITE_OK)
}

unsafe extern "C" fn read(file: *mut sqlite3_file, into: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite has found this method in the file, whose own one gets the same arguments.
    unsafe {
        let log = Log::of(file);
        let read = log.flush().and((*log.own).xRead.ok_or(ffi::SQLITE_IOERR_READ));
        read.map_or_else(|code| code, |read| read(file, into, length, offset))
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as in `read`.
    unsafe {
        let log = Log::of(file);
        let sync = log.flush().and((*log.own).xSync.ok_or(ffi::SQLITE_IOERR_FSYNC));
        sync.map_or_else(|code| code, |sync| sync(file, flags))
    }
}

/// Writes bytes at an offset of the file; an error is SQLite's code.
type Sink<'a> = dyn FnMut(&[u8], i64) -> Result<(), c_int> + 'a;

/// Frames that are not written yet.
#[derive(Debug, Default)]
struct Gathered {
    bytes: Vec<u8>,
    offset: i64,
    expected: Expected,
}

/// The next write that is gathered.
#[derive(Debug, Default, Clone, Copy)]
enum Expected {
    #[default]
    Header,
    Page,
    LastPage,
    Nothing,
}

impl Gathered {
    fn write(&mut self, bytes: &[u8], offset: i64, sink: &mut Sink<'_>) -> Result<(), c_int> {
        let (expected, may_wait) = match self.expected {
            // The database's size is zero in each header but the one that marks the commit.
            Expected::Header if bytes.len() == FRAME_HEADER_BYTES => {
                (if bytes[4..8] == [0; 4] { Expected::Page } else { Expected::LastPage }, true)
            }
            // The log's own header, or a page that replaces one of this transaction.
            Expected::Header => (Expected::Header, false),
            Expected::Page => (Expected::Header, true),
            Expected::LastPage | Expected::Nothing => (Expected::Nothing, false),
        };
        self.expected = expected;
        if offset != self.offset + self.bytes.len() as i64 || self.bytes.len() + bytes.len() > WRITE_BYTES_MAX
        {
            self.flush(sink)?;
        }
        if self.bytes.is_empty() {
            self.offset = offset;
            self.bytes.reserve(WRITE_BYTES_MAX);
        }
        self.bytes.extend_from_slice(bytes);
        if may_wait { Ok(()) } else { self.flush(sink) }
    }

    fn flush(&mut self, sink: &mut Sink<'_>) -> Result<(), c_int> {
        if self.bytes.is_empty() {
            return Ok(());
        }
        let written = sink(&self.bytes, self.offset);
        self.bytes.clear();
        written
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const ROWS: &str = "WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 900)
        INSERT INTO notes SELECT format('%d%.900c', i * 7919 % 1000, 'x') FROM n";

    fn database(path: &Path, pragmas: &str) -> Connection {
        let connection = Connection::open(path).unwrap();
        let schema = "CREATE TABLE IF NOT EXISTS notes (note TEXT UNIQUE)";
        connection.execute_batch(&format!("PRAGMA journal_mode = WAL; {pragmas}; {schema}")).unwrap();
        connection
    }

    fn count(path: &Path) -> i64 {
        Connection::open(path).unwrap().query_row("SELECT count(*) FROM notes", (), |row| row.get(0)).unwrap()
    }

    /// With a small cache SQLite writes pages before the commit, replaces them, and then writes the headers again.
    #[test]
    fn the_log_has_the_bytes_of_an_ordinary_commit() {
        for pragmas in ["", "PRAGMA cache_size = 20", "PRAGMA synchronous = OFF"] {
            let folder = tempfile::tempdir().unwrap();
            let file = |name: &str, ending: &str| folder.path().join(format!("{name}.db{ending}"));
            // Copies of one log have the same salt.
            let _first = database(&file("first", ""), "");
            let log_after = |name: &str, end: fn(&Connection) -> rusqlite::Result<()>| {
                for ending in ["", "-wal"] {
                    std::fs::copy(file("first", ending), file(name, ending)).unwrap();
                }
                let connection = database(&file(name, ""), pragmas);
                connection.execute_batch(&format!("BEGIN; {ROWS}")).unwrap();
                end(&connection).unwrap();
                assert_eq!(count(&file(name, "")), 900);
                std::fs::read(file(name, "-wal")).unwrap()
            };
            let ordinary = log_after("ordinary", |connection| connection.execute_batch("COMMIT"));
            assert!(ordinary.len() > 1 << 20 && ordinary == log_after("gathered", commit), "{pragmas}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_write_takes_many_pages() {
        let writes = || -> u64 {
            let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            counts.lines().find_map(|line| line.strip_prefix("syscw: ")).unwrap().parse().unwrap()
        };
        let folder = tempfile::tempdir().unwrap();
        let connection = database(&folder.path().join("test.db"), "PRAGMA cache_size = 2000");
        connection.execute_batch(&format!("BEGIN; {ROWS}")).unwrap();
        let before = writes();
        commit(&connection).unwrap();
        let made = writes() - before;
        assert!((20..50).contains(&made), "{made} writes for about 500 pages");
    }

    #[test]
    fn the_connection_goes_on_after_any_commit() {
        for mode in ["WAL", "DELETE", "TRUNCATE"] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("test.db");
            let connection = database(&path, &format!("PRAGMA journal_mode = {mode}"));
            let before = log_of(&connection);
            assert!(commit(&connection).is_err(), "there is no transaction");
            connection.execute_batch(&format!("PRAGMA wal_checkpoint(TRUNCATE); BEGIN; {ROWS}")).unwrap();
            commit(&connection).unwrap();
            assert_eq!(log_of(&connection), before, "{mode}");
            connection.execute_batch("INSERT INTO notes VALUES ('later')").unwrap();
            assert_eq!(count(&path), 901, "{mode}");
        }
    }

    #[test]
    fn a_write_that_fails_is_reported_with_the_last_page_at_the_latest() {
        let mut gathered = Gathered::default();
        let mut write =
            |bytes: &[u8], offset| gathered.write(bytes, offset, &mut |_, _| Err(ffi::SQLITE_FULL));
        assert_eq!([write(&[0; 24], 32), write(&[7; 512], 56), write(&[1; 24], 568)], [Ok(()); 3]);
        assert_eq!(write(&[7; 512], 592), Err(ffi::SQLITE_FULL));
        assert_eq!(write(&[0; 24], 32), Err(ffi::SQLITE_FULL), "nothing waits after the last page");
    }
}
