//! Validation problems in user-supplied settings, reported per field.

use std::fmt;

/// The maximum number of problems reported for one action. Even a short setting can have thousands.
pub const PROBLEMS_MAX: usize = 50;

/// The maximum number of characters reported for a path. Every problem under a long key contains a copy of
/// the path.
const PATH_CHARS_MAX: usize = 200;

/// An invalid field and the reason.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct FieldProblem {
    /// The field's path, such as `conditions[1].config.window_size`.
    pub field: String,
    /// A description of the problem, including the accepted values.
    pub problem: String,
}

impl FieldProblem {
    /// Creates a problem for a field.
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }

    /// Prefixes the field's path with `parent`.
    #[must_use]
    pub fn with_prefix(self, parent: &str) -> Self {
        Self { field: format!("{parent}.{}", self.field), ..self }
    }

    /// Formats a list of problems as one string.
    pub fn format_list(problems: &[Self]) -> String {
        problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for FieldProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

/// Truncates a path to [`PATH_CHARS_MAX`] characters.
pub(crate) fn truncate_path(path: String) -> String {
    bowline_types::abbreviate(&path, PATH_CHARS_MAX)
}
