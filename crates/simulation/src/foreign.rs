//! All unsafe code in this crate: callbacks invoked from C, and replacements for C library functions.
//!
//! - An SQLite VFS (`sqlite3_vfs`) backed by a [`crate::disk::SimulatedDisk`]. Each function converts its C arguments and calls a
//!   safe method in `disk`. SQLite guarantees that it passes only pointers made valid by its own calls, and
//!   that each file is used by one thread at a time.
//! - `getrandom` and `clock_gettime`. The linker prefers these symbols over the C library's, so all IDs, hash
//!   maps and clocks in the process follow the seed. Until [`start_simulation`] is called, they delegate to the
//!   kernel.

#![allow(unsafe_code, reason = "C calls these functions and is called by them")]

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_long, c_uint, c_void};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use rusqlite::ffi;

use crate::disk::{DiskError, FileLockLevel, OpenFile, SharedLockRange, open};
use crate::rng;

/// The start time of every run, 2027-01-15, in microseconds since the Unix epoch.
const EPOCH_MICROS: i64 = 1_800_000_000_000_000;
/// The Unix epoch as a Julian day number in milliseconds, which is SQLite's time format.
const JULIAN_MILLIS: i64 = 210_866_760_000_000;
/// The size of a region returned by `xShmMap`, in 64-bit words.
const PAGE_WORDS: usize = 32_768 / 8;
/// Maximum path length in bytes.
const PATH_BYTES_MAX: c_int = 512;
/// The size of an atomic disk write, as assumed by SQLite's default VFS.
const SECTOR_BYTES: c_int = 4_096;

/// The process's seed, or 0 before the simulation starts.
static SEED: AtomicU64 = AtomicU64::new(0);
/// Nanoseconds since the run began.
static NANOS: AtomicU64 = AtomicU64::new(0);
/// The offset applied to the wall clock.
static SKEW_MICROS: AtomicI64 = AtomicI64::new(0);

thread_local! {
    /// This thread's own random generator state, so that threads do not consume each other's numbers.
    static ENTROPY: Cell<u64> = const { Cell::new(0) };
}

/// Starts the simulation. From here on, randomness and clocks follow the seed, and SQLite uses simulated
/// disks.
pub(crate) fn start_simulation(seed: u64) {
    SEED.store(rng::step(seed).1 | 1, Ordering::SeqCst);
    register_vfs(true);
}

/// Moves the monotonic clock forward.
pub(crate) fn set_nanos(nanos: u64) {
    NANOS.fetch_max(nanos, Ordering::SeqCst);
}

/// Nanoseconds since the run began.
pub(crate) fn nanos() -> u64 {
    NANOS.load(Ordering::SeqCst)
}

/// Makes the wall clock jump by `by_micros`.
pub(crate) fn skew_wall_clock(by_micros: i64) {
    SKEW_MICROS.fetch_add(by_micros, Ordering::SeqCst);
}

/// Returns the wall-clock time in microseconds since the Unix epoch.
pub(crate) fn wall_micros() -> i64 {
    EPOCH_MICROS + i64::try_from(nanos() / 1_000).unwrap_or(i64::MAX) + SKEW_MICROS.load(Ordering::SeqCst)
}

fn fill_seeded_random(bytes: &mut [u8]) {
    ENTROPY.with(|state| {
        let mut now = if state.get() == 0 { SEED.load(Ordering::SeqCst) } else { state.get() };
        for chunk in bytes.chunks_mut(8) {
            let (next, number) = rng::step(now);
            chunk.copy_from_slice(&number.to_le_bytes()[..chunk.len()]);
            now = next;
        }
        state.set(now);
    });
}

/// Replaces the C library's `getrandom`.
///
/// # Safety
/// As in the C library, `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if SEED.load(Ordering::SeqCst) == 0 {
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    if length > 0 {
        fill_seeded_random(unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) });
    }
    isize::try_from(length).unwrap_or(isize::MAX)
}

/// Replaces the C library's `clock_gettime`.
///
/// # Safety
/// As in the C library, `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    if SEED.load(Ordering::SeqCst) == 0 {
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    }
    let reported = match clock {
        libc::CLOCK_REALTIME => wall_micros().saturating_mul(1_000),
        // Do not start at zero, which some code interprets as "never".
        _ => i64::try_from(nanos()).unwrap_or(i64::MAX).saturating_add(1_000_000_000_000),
    };
    let parts =
        libc::timespec { tv_sec: reported / 1_000_000_000, tv_nsec: (reported % 1_000_000_000) as c_long };
    unsafe { time.write(parts) };
    0
}

/// A page of memory shared by a database's connections, with a stable address.
#[derive(Debug)]
pub(crate) struct SharedPage(*mut [u64; PAGE_WORDS]);

/// SQLite's locks guard access to the memory, whichever thread holds them.
unsafe impl Send for SharedPage {}

impl SharedPage {
    pub(crate) fn new() -> Self {
        Self(Box::into_raw(Box::new([0; PAGE_WORDS])))
    }
}

impl Drop for SharedPage {
    fn drop(&mut self) {
        // SAFETY: The pointer comes from a `Box` in `new`, and nothing else frees it.
        drop(unsafe { Box::from_raw(self.0) });
    }
}

/// Registers the simulated disks as an SQLite VFS named `simulation`, optionally as the default.
pub(crate) fn register_vfs(as_default: bool) {
    static VFS: OnceLock<usize> = OnceLock::new();
    let vfs = *VFS.get_or_init(|| Box::into_raw(Box::new(file_system())) as usize);
    // SAFETY: The struct is never freed, and SQLite only links it into its list.
    unsafe { ffi::sqlite3_vfs_register(vfs as *mut ffi::sqlite3_vfs, c_int::from(as_default)) };
}

fn file_system() -> ffi::sqlite3_vfs {
    ffi::sqlite3_vfs {
        iVersion: 2,
        szOsFile: size_of::<FileHandle>() as c_int,
        mxPathname: PATH_BYTES_MAX,
        pNext: std::ptr::null_mut(),
        zName: c"simulation".as_ptr(),
        pAppData: std::ptr::null_mut(),
        xOpen: Some(x_open),
        xDelete: Some(x_delete),
        xAccess: Some(x_access),
        xFullPathname: Some(x_full_pathname),
        xDlOpen: None,
        xDlError: None,
        xDlSym: None,
        xDlClose: None,
        xRandomness: Some(x_randomness),
        xSleep: Some(x_sleep),
        xCurrentTime: Some(x_current_time),
        xGetLastError: Some(x_get_last_error),
        xCurrentTimeInt64: Some(x_current_time_int64),
        xSetSystemCall: None,
        xGetSystemCall: None,
        xNextSystemCall: None,
    }
}

/// The version 2 I/O methods, which support shared memory but not memory mapping.
static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(x_close),
    xRead: Some(x_read),
    xWrite: Some(x_write),
    xTruncate: Some(x_truncate),
    xSync: Some(x_sync),
    xFileSize: Some(x_file_size),
    xLock: Some(x_lock),
    xUnlock: Some(x_unlock),
    xCheckReservedLock: Some(x_check_reserved_lock),
    xFileControl: Some(x_file_control),
    xSectorSize: Some(x_sector_size),
    xDeviceCharacteristics: Some(x_device_characteristics),
    xShmMap: Some(x_shm_map),
    xShmLock: Some(x_shm_lock),
    xShmBarrier: Some(x_shm_barrier),
    xShmUnmap: Some(x_shm_unmap),
    xFetch: None,
    xUnfetch: None,
};

/// SQLite's handle for an open file. SQLite allocates its memory.
#[repr(C)]
struct FileHandle {
    base: ffi::sqlite3_file,
    open: *mut OpenFile,
}

/// SAFETY: SQLite passes only handles that [`x_open`] has initialized and [`x_close`] has not closed.
unsafe fn file<'a>(handle: *mut ffi::sqlite3_file) -> &'a OpenFile {
    unsafe { &*(*handle.cast::<FileHandle>()).open }
}

/// SAFETY: SQLite passes a NUL-terminated string or a null pointer.
unsafe fn text(name: *const c_char) -> Option<String> {
    (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_string_lossy().into_owned())
}

fn sqlite_result_code(result: Result<(), DiskError>) -> c_int {
    match result {
        Ok(()) => ffi::SQLITE_OK,
        Err(DiskError::Read) => ffi::SQLITE_IOERR_READ,
        Err(DiskError::ShortRead) => ffi::SQLITE_IOERR_SHORT_READ,
        Err(DiskError::Write) => ffi::SQLITE_IOERR_WRITE,
        Err(DiskError::Sync) => ffi::SQLITE_IOERR_FSYNC,
        Err(DiskError::Full) => ffi::SQLITE_FULL,
        Err(DiskError::Busy) => ffi::SQLITE_BUSY,
        Err(DiskError::NoFile) => ffi::SQLITE_CANTOPEN,
    }
}

unsafe extern "C" fn x_open(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    handle: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // A null `pMethods` tells SQLite not to close a file that failed to open.
    unsafe { (*handle).pMethods = std::ptr::null() };
    let opened = open(unsafe { text(name) }, flags & ffi::SQLITE_OPEN_CREATE != 0);
    opened.map_or_else(
        |error| sqlite_result_code(Err(error)),
        |opened| {
            let filled = FileHandle {
                base: ffi::sqlite3_file { pMethods: &raw const METHODS },
                open: Box::into_raw(Box::new(opened)),
            };
            unsafe { handle.cast::<FileHandle>().write(filled) };
            if !out_flags.is_null() {
                unsafe { out_flags.write(flags) };
            }
            ffi::SQLITE_OK
        },
    )
}

unsafe extern "C" fn x_close(handle: *mut ffi::sqlite3_file) -> c_int {
    drop(unsafe { Box::from_raw((*handle.cast::<FileHandle>()).open) });
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_read(
    handle: *mut ffi::sqlite3_file,
    into: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    let into = unsafe { std::slice::from_raw_parts_mut(into.cast::<u8>(), usize_of(length.into())) };
    sqlite_result_code(unsafe { file(handle) }.read(usize_of(offset), into))
}

unsafe extern "C" fn x_write(
    handle: *mut ffi::sqlite3_file,
    from: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    let from = unsafe { std::slice::from_raw_parts(from.cast::<u8>(), usize_of(length.into())) };
    sqlite_result_code(unsafe { file(handle) }.write(usize_of(offset), from))
}

unsafe extern "C" fn x_truncate(handle: *mut ffi::sqlite3_file, length: i64) -> c_int {
    sqlite_result_code(unsafe { file(handle) }.truncate(usize_of(length)))
}

unsafe extern "C" fn x_sync(handle: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    sqlite_result_code(unsafe { file(handle) }.sync())
}

unsafe extern "C" fn x_file_size(handle: *mut ffi::sqlite3_file, length: *mut i64) -> c_int {
    match unsafe { file(handle) }.length() {
        Ok(found) => {
            unsafe { length.write(i64::try_from(found).unwrap_or(i64::MAX)) };
            ffi::SQLITE_OK
        }
        Err(error) => sqlite_result_code(Err(error)),
    }
}

unsafe extern "C" fn x_lock(handle: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    sqlite_result_code(unsafe { file(handle) }.lock(level_of(level)))
}

unsafe extern "C" fn x_unlock(handle: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    unsafe { file(handle) }.unlock(level_of(level));
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_check_reserved_lock(handle: *mut ffi::sqlite3_file, is_reserved: *mut c_int) -> c_int {
    let reserved = unsafe { file(handle) }.is_reserved();
    unsafe { is_reserved.write(c_int::from(reserved)) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_file_control(_: *mut ffi::sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

unsafe extern "C" fn x_sector_size(_: *mut ffi::sqlite3_file) -> c_int {
    SECTOR_BYTES
}

/// Reports, as SQLite's default VFS does for every disk, that an interrupted write leaves adjacent bytes
/// intact.
unsafe extern "C" fn x_device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

unsafe extern "C" fn x_shm_map(
    handle: *mut ffi::sqlite3_file,
    index: c_int,
    _bytes: c_int,
    extend: c_int,
    page: *mut *mut c_void,
) -> c_int {
    let found = unsafe { file(handle) }.shared_page(usize_of(index.into()), extend != 0, |page| page.0);
    match found {
        Ok(found) => {
            unsafe { page.write(found.map_or(std::ptr::null_mut(), <*mut [u64; PAGE_WORDS]>::cast)) };
            ffi::SQLITE_OK
        }
        Err(error) => sqlite_result_code(Err(error)),
    }
}

unsafe extern "C" fn x_shm_lock(
    handle: *mut ffi::sqlite3_file,
    first: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    let span = SharedLockRange {
        first: usize_of(first.into()),
        count: usize_of(count.into()),
        is_exclusive: flags & ffi::SQLITE_SHM_EXCLUSIVE != 0,
    };
    let file = unsafe { file(handle) };
    if flags & ffi::SQLITE_SHM_LOCK != 0 {
        return sqlite_result_code(file.lock_shared(span));
    }
    file.unlock_shared(span);
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_shm_barrier(_: *mut ffi::sqlite3_file) {
    std::sync::atomic::fence(Ordering::SeqCst);
}

unsafe extern "C" fn x_shm_unmap(handle: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    unsafe { file(handle) }.detach_shared_memory();
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_delete(_: *mut ffi::sqlite3_vfs, name: *const c_char, _: c_int) -> c_int {
    match crate::disk::delete(&unsafe { text(name) }.unwrap_or_default()) {
        Err(DiskError::NoFile) => ffi::SQLITE_IOERR_DELETE_NOENT,
        deleted => sqlite_result_code(deleted),
    }
}

unsafe extern "C" fn x_access(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    flags: c_int,
    answer: *mut c_int,
) -> c_int {
    let (is_there, has_bytes) = crate::disk::stat(&unsafe { text(name) }.unwrap_or_default());
    let yes = if flags == ffi::SQLITE_ACCESS_EXISTS { is_there && has_bytes } else { is_there };
    unsafe { answer.write(c_int::from(yes)) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_full_pathname(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    capacity: c_int,
    out: *mut c_char,
) -> c_int {
    let Ok(name) = CString::new(unsafe { text(name) }.unwrap_or_default()) else {
        return ffi::SQLITE_CANTOPEN;
    };
    let bytes = name.as_bytes_with_nul();
    if bytes.len() > usize_of(capacity.into()) {
        return ffi::SQLITE_CANTOPEN;
    }
    unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr().cast(), out, bytes.len()) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_randomness(_: *mut ffi::sqlite3_vfs, length: c_int, out: *mut c_char) -> c_int {
    fill_seeded_random(unsafe { std::slice::from_raw_parts_mut(out.cast::<u8>(), usize_of(length.into())) });
    length
}

/// Returns immediately. There is only one thread, so no other connection could make progress, and SQLite
/// gives up after a bounded number of calls.
unsafe extern "C" fn x_sleep(_: *mut ffi::sqlite3_vfs, micros: c_int) -> c_int {
    micros
}

unsafe extern "C" fn x_current_time(_: *mut ffi::sqlite3_vfs, days: *mut f64) -> c_int {
    let millis = wall_micros() / 1_000 + JULIAN_MILLIS;
    unsafe { days.write(millis as f64 / 86_400_000.0) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_current_time_int64(_: *mut ffi::sqlite3_vfs, millis: *mut i64) -> c_int {
    unsafe { millis.write(wall_micros() / 1_000 + JULIAN_MILLIS) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn x_get_last_error(_: *mut ffi::sqlite3_vfs, _: c_int, _: *mut c_char) -> c_int {
    0
}

fn usize_of(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

fn level_of(level: c_int) -> FileLockLevel {
    match level {
        ffi::SQLITE_LOCK_NONE => FileLockLevel::None,
        ffi::SQLITE_LOCK_SHARED => FileLockLevel::Shared,
        ffi::SQLITE_LOCK_RESERVED => FileLockLevel::Reserved,
        ffi::SQLITE_LOCK_PENDING => FileLockLevel::Pending,
        _ => FileLockLevel::Exclusive,
    }
}
