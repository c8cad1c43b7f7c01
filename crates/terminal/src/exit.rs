//! Exit codes, and the common format of a command's failure: a cause and a next step.
//!
//! Scripts branch on the code, and people read the two lines. A failure may omit the next step only if there
//! is none. The meaning of a code never changes.

use std::process::ExitCode;

use serde_json::{Value, json};

use crate::output::{self, CliOutputFormat};

/// A command's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandExitCode {
    /// Success.
    Done = 0,
    /// A negative result, such as a failed verification, a rejected event or an empty search.
    No = 1,
    /// Wrong usage, or an input file that can't be used.
    Usage = 2,
    /// The server can't be reached, or it failed.
    Unreachable = 3,
    /// The credential is missing or lacks a permission.
    NotAllowed = 4,
    /// Ctrl-C, as shells report it: 128 + SIGINT.
    Interrupted = 130,
}

/// The list of exit codes in `bowline --help`, which is the only place that documents them.
pub const EXIT_CODES_HELP: &str = "\
Exit codes:
  0    success
  1    negative result: verification failed, an event was rejected, or nothing was found
  2    invalid usage or an unusable input file
  3    the server is unreachable, or it returned 429 or 5xx
  4    not authorized: the API key is missing, invalid or lacks the permission
  130  interrupted";

/// The result of every command.
pub type CommandResult = Result<CommandExitCode, CommandError>;

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandError {
    pub exit: CommandExitCode,
    /// A one-line message, or empty to exit silently.
    pub cause: String,
    /// The command or setting that fixes the problem.
    pub hint: Option<String>,
    /// The server's error code, or the one that it would return for the same cause.
    pub code: Option<String>,
    pub origin: FailureOrigin,
}

/// Where a failure comes from. Commands use it to choose their advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureOrigin {
    /// This program.
    Local,
    /// The connection to the server failed.
    Connection,
    /// The server responded with an error, and possibly a `reason` in its details.
    Response { reason: Option<String> },
}

impl From<bowline_files::FileError> for CommandError {
    fn from(error: bowline_files::FileError) -> Self {
        Self::usage(error.to_string())
    }
}

impl CommandError {
    pub fn new(exit: CommandExitCode, cause: impl Into<String>) -> Self {
        Self { exit, cause: cause.into(), hint: None, code: None, origin: FailureOrigin::Local }
    }

    /// A failure caused by invalid usage or an unusable input file.
    pub fn usage(cause: impl Into<String>) -> Self {
        Self::new(CommandExitCode::Usage, cause)
    }

    /// A failure because `what` needs a Cargo feature that this binary was built without.
    pub fn omitted_feature(what: &str, feature: &str) -> Self {
        Self::usage(format!("this build has no `{what}`")).with_hint(bowline_runtime::build_advice(feature))
    }

    /// A failure that is a negative result.
    pub fn negative_result(cause: impl Into<String>) -> Self {
        Self::new(CommandExitCode::No, cause)
    }

    /// A silent, successful exit, for when the reader has closed the pipe.
    pub fn broken_pipe() -> Self {
        Self::new(CommandExitCode::Done, "")
    }

    #[must_use]
    pub fn with_hint(mut self, step: impl Into<String>) -> Self {
        self.hint = Some(step.into());
        self
    }

    #[must_use]
    pub fn with_code(mut self, code: &str) -> Self {
        self.code = Some(code.to_owned());
        self
    }

    /// Prints the failure on stderr, as one line of JSON if that is the format; returns its exit code.
    pub fn report(&self) -> CommandExitCode {
        if output::format() == CliOutputFormat::Json && !self.cause.is_empty() {
            output::print_message(&self.to_json().to_string());
            return self.exit;
        }
        if !self.cause.is_empty() {
            output::print_message(&format!("error: {}", self.cause));
        }
        if let Some(step) = &self.hint {
            output::print_message(&format!("next: {step}"));
        }
        self.exit
    }
}

impl CommandError {
    fn to_json(&self) -> Value {
        json!({
            "error": {
                "code": self.code, "message": self.cause, "next": self.hint, "exit_code": self.exit as u8,
            },
        })
    }
}

impl From<CommandExitCode> for ExitCode {
    fn from(exit: CommandExitCode) -> Self {
        Self::from(exit as u8)
    }
}

/// Adds the line number of the field that the server rejected. This works only for regular files, because a
/// pipe cannot be read again.
pub fn add_line_number(path: Option<&std::path::Path>) -> impl FnOnce(CommandError) -> CommandError {
    move |failure| match path.filter(|path| path.is_file()).map(bowline_files::StructuredDocument::read) {
        Some(Ok(document)) => CommandError { cause: document.with_location(&failure.cause), ..failure },
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_serializes_as_one_json_object() {
        let failure = CommandError::negative_result("no such event").with_hint("list them");
        let error = &failure.to_json()["error"];
        assert_eq!((&error["message"], &error["next"]), (&json!("no such event"), &json!("list them")));
        assert_eq!((&error["code"], &error["exit_code"]), (&Value::Null, &json!(1)));
    }

    #[test]
    fn the_help_documents_every_code() {
        let codes = [
            CommandExitCode::Done,
            CommandExitCode::No,
            CommandExitCode::Usage,
            CommandExitCode::Unreachable,
            CommandExitCode::NotAllowed,
            CommandExitCode::Interrupted,
        ];
        for code in codes {
            let start = format!("  {} ", code as u8);
            assert!(EXIT_CODES_HELP.lines().any(|line| line.starts_with(&start)), "{code:?}");
        }
        assert_eq!(EXIT_CODES_HELP.lines().count(), codes.len() + 1);
    }
}
