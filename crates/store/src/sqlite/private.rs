//! Only its owner may read a store's file, in any folder and with any umask of the process.
//!
//! SQLite creates a file with the usual mode, which lets all users read it, and gives its log and the log's index the mode of
//! the file. A mode that an operator chose for a group stays. What the system refuses is left to SQLite, which says why.

use std::fs::{self, OpenOptions, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::copy::sqlite_companions;

/// Reading and writing for the owner alone.
const MODE: u32 = 0o600;

/// Creates the file empty if it is not there, and shuts out others than owner and group from it and its log.
pub(crate) fn make_private(path: &Path) {
    drop(OpenOptions::new().write(true).create_new(true).mode(MODE).open(path));
    let [log, index] = sqlite_companions(path);
    for file in [path, &log, &index] {
        let is_open = fs::metadata(file).is_ok_and(|found| found.permissions().mode() & 0o007 != 0);
        if !is_open {
            continue;
        }
        match fs::set_permissions(file, Permissions::from_mode(MODE)) {
            Ok(()) => {
                tracing::info!(component = "store", file = %file.display(), "The store was readable by all users, now by its owner alone");
            }
            Err(error) => {
                tracing::warn!(component = "store", file = %file.display(), %error, "The store is readable by all users, run `chmod 600` on it");
            }
        }
    }
}
