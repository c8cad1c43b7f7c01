//! Problems of settings that a user wrote, by field.

use std::fmt;

/// Problems of one action that are told at most. A short setting can have thousands.
pub(crate) const PROBLEMS_MAX: usize = 50;

/// Characters of a path that are told at most. Each problem below a long key has a copy of the path.
const PATH_CHARS_MAX: usize = 200;

/// A field that can't be taken, and why.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct FieldProblem {
    /// Its path: `conditions[1].config.window_size`.
    pub field: String,
    /// The problem, with the accepted values.
    pub problem: String,
}

impl FieldProblem {
    /// That field, that problem.
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }

    /// The same below `parent`.
    #[must_use]
    pub fn under(self, parent: &str) -> Self {
        Self { field: format!("{parent}.{}", self.field), ..self }
    }

    /// All of them as one text.
    pub fn list(problems: &[Self]) -> String {
        problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for FieldProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

/// The path, cut to [`PATH_CHARS_MAX`].
pub(crate) fn short_path(path: String) -> String {
    match path.char_indices().nth(PATH_CHARS_MAX).map(|(end, _)| end) {
        Some(end) => format!("{}…", &path[..end]),
        None => path,
    }
}
