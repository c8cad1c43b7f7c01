//! The names that a template may refer to.

/// The names that templates of an action may use.
#[derive(Debug, Clone, Copy)]
pub enum AllowedTemplateVariables<'a> {
    /// Any name, because events from an operator's own contract have custom fields.
    Any,
    /// Any name, in an action that was already accepted. Limits on new templates do not apply.
    Stored,
    /// The given names, plus those that every job has.
    These(&'a [&'a str]),
}

/// Template names that every job has.
const COMMON_JOB_NAMES: [&str; 3] = ["job_id", "event_id", crate::references::SECRETS];

impl AllowedTemplateVariables<'_> {
    pub fn allows(&self, name: &str) -> bool {
        match self {
            Self::Any | Self::Stored => true,
            Self::These(names) => names.contains(&name) || COMMON_JOB_NAMES.contains(&name),
        }
    }
}
