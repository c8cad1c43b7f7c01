//! Only its owner may enter the agents' folder, in any data folder and with any umask of the process.
//!
//! The folder has the messages and keys of all organizations. A mode that an operator chose for a group stays. A refusal of
//! the system is a warning, and the store opens all the same.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// All rights for the owner alone.
const MODE: u32 = 0o700;

/// Shuts out others than owner and group from a folder that exists.
pub(super) fn make_private(dir: &Path) {
    let is_open = fs::metadata(dir).is_ok_and(|found| found.permissions().mode() & 0o007 != 0);
    if is_open && let Err(error) = fs::set_permissions(dir, Permissions::from_mode(MODE)) {
        tracing::warn!(component = "agents", folder = %dir.display(), %error, "The agents' folder is open to all users, run `chmod 700` on it");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bowline_runtime::ManualClock;

    use super::*;
    use crate::store::{Store, StoreSettings};

    #[test]
    fn a_folder_that_is_open_to_all_becomes_its_owners_alone() {
        for (before, after) in [(0o755, 0o700), (0o750, 0o750)] {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(dir.path(), Permissions::from_mode(before)).unwrap();
            let settings = StoreSettings { remember: Duration::from_secs(60), letters_max: 1 };
            let _opened = Store::open(dir.path(), settings, Arc::new(ManualClock::default())).unwrap();
            assert_eq!(fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777, after);
        }
    }
}
