//! Converts errors from starting a node or opening its store into failures with advice.
//!
//! The error's own text gives the cause. This module only adds the next step, and never mentions a database
//! server when the store is a file.

use std::io::ErrorKind;

use bowline_node::{DataFolderError, Error, StoreOpenError};
use bowline_store::StoreError;
use bowline_terminal::exit::{CommandError, CommandExitCode};

/// Adds advice to a node's startup error.
pub fn startup_failure(error: Error) -> CommandError {
    let next = match error {
        // Every startup failure exits with code 2, which supervisors recognize.
        Error::Open(error) => {
            return CommandError { exit: CommandExitCode::Usage, ..store_open_failure(&error) };
        }
        Error::Data(DataFolderError::InUse(_)) => {
            "choose another data folder with --data, or stop the node that uses this one"
        }
        Error::Data(error) => return data_folder_failure(&error),
        Error::Identity(_) => {
            "supply the original settings or key files, or restore the backup with --identity and its recovery.key; if the keys are \
             lost, start once with BOWLINE_ACCEPT_NEW_KEYS=true (see Total loss in docs/operations/backups.md)"
        }
        Error::Config(_) => "`bowline config check` lists every problem",
        Error::Store(StoreError::Unfit(_)) => DAMAGED_STORE_HINT,
        Error::Store(_) => "see `bowline doctor`, and `bowline migrate`",
        Error::Http(_) => {
            "choose another address with --port or --host (the variables PORT, HOST and SERVER_HOST set it, too), or stop the \
             process that listens there"
        }
        Error::Telemetry(_) | Error::Port(_) | Error::Task(_) => "see the log output above",
    };
    CommandError::usage(error.to_string()).with_hint(next)
}

/// The advice for an unusable embedded store file.
const DAMAGED_STORE_HINT: &str =
    "restore a backup with `bowline backup restore`, or specify another data folder with --data";

/// Adds advice to an error from opening the store.
pub(super) fn store_open_failure(error: &StoreOpenError) -> CommandError {
    let exit = if error.cause.retryable() { CommandExitCode::Unreachable } else { CommandExitCode::Usage };
    if let Some(remedy) = &error.remedy {
        return CommandError::new(exit, error.to_string()).with_hint(remedy.clone());
    }
    let next = match &error.cause {
        StoreError::NewerSchema { .. } => "install the newer version",
        StoreError::NeedsMigration { .. } => "run `bowline migrate`",
        StoreError::Full(_) => "free up disk space",
        _ if !error.is_embedded() => "check store.url (DATABASE_URL), and that the database is running",
        StoreError::Unfit(_) | StoreError::Internal(_) => DAMAGED_STORE_HINT,
        _ => "check that this user can read and write the data folder and its files",
    };
    CommandError::new(exit, error.to_string()).with_hint(next)
}

/// Adds advice to an error from opening the data folder.
pub(crate) fn data_folder_failure(error: &DataFolderError) -> CommandError {
    let next = match error {
        DataFolderError::NotShared(_) => {
            "set DATABASE_URL to a PostgreSQL database, and give each process a data folder of its own with --data"
        }
        DataFolderError::InUse(_) => "stop the node that uses this data folder, then run the command again",
        DataFolderError::Io { cause, .. } if cause.kind() == ErrorKind::PermissionDenied => {
            "run as the user that owns the data folder, or choose another one with --data"
        }
        DataFolderError::Io { cause, .. } if cause.kind() == ErrorKind::StorageFull => "free up disk space",
        DataFolderError::Io { .. } => {
            "check that the data folder is writable, or choose another one with --data"
        }
        DataFolderError::Key { .. } => {
            "restore the file from a backup; a new key would be a different identity"
        }
    };
    CommandError::usage(error.to_string()).with_hint(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint_for(error: Error) -> String {
        startup_failure(error).hint.unwrap()
    }

    #[test]
    fn advice_matches_the_cause_of_the_error() {
        let io = |kind: ErrorKind| DataFolderError::Io { path: "data".into(), cause: kind.into() };
        assert!(hint_for(io(ErrorKind::PermissionDenied).into()).contains("the user that owns"));
        assert!(hint_for(DataFolderError::InUse("data".into()).into()).contains("stop the node"));
        let open = |engine, cause| StoreOpenError { engine, cause, remedy: None };
        let damaged = || StoreError::Unfit("its file is damaged".to_owned());
        assert!(hint_for(open("SQLite", damaged()).into()).contains("backup restore"));
        let unavailable = || StoreError::Unavailable("no".to_owned());
        assert!(!hint_for(open("SQLite", unavailable()).into()).contains("DATABASE_URL"));
        assert!(hint_for(open("PostgreSQL", unavailable()).into()).contains("DATABASE_URL"));
    }
}
