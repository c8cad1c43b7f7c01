//! The vocabulary of health checks in every subsystem: a check reads facts and returns a finding.
//!
//! A check is a pure function of facts that its caller gathered, so each is tested on healthy and on faulty facts.
//! Each subsystem lists its own checks; this file knows none of them. A check whose facts are missing is
//! [`Status::Skipped`] with the reason, never `Ok`.

use serde::Serialize;

/// Facts, or the reason why they are missing.
pub type Fact<T> = Result<T, String>;

/// A check's result, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// Nothing is wrong.
    Ok,
    /// The facts are missing, or there is nothing to check.
    Skipped,
    /// An operator should look into it soon.
    Warn,
    /// An operator must act.
    Fail,
}

impl Status {
    /// The word in answers and tables.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

/// One figure behind a finding, with its threshold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// The figure's name.
    pub name: String,
    /// Its value with its unit.
    pub value: String,
    /// The threshold from which on it is trouble, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub threshold: Option<String>,
}

/// A check's result with its reasons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How it ended.
    pub status: Status,
    /// One sentence: the state, and its reason if it is trouble.
    pub cause: String,
    /// The figures behind it.
    pub evidence: Vec<Evidence>,
    /// The command or setting that fixes it; none if nothing is wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
    /// Whether it was skipped because there is nothing to check, which is no trouble. Without this a skipped check could not
    /// look.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_no_subject: bool,
}

impl Finding {
    /// Nothing is wrong.
    pub fn ok(cause: impl Into<String>) -> Self {
        Self {
            status: Status::Ok,
            cause: cause.into(),
            evidence: Vec::new(),
            fix: None,
            has_no_subject: false,
        }
    }

    /// The facts are missing.
    pub fn skipped(reason: impl Into<String>) -> Self {
        Self { status: Status::Skipped, ..Self::ok(reason) }
    }

    /// There is nothing to check.
    pub fn nothing(reason: impl Into<String>) -> Self {
        Self { has_no_subject: true, ..Self::skipped(reason) }
    }

    /// An operator should look into it; `fix` says how.
    pub fn warn(cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { status: Status::Warn, fix: Some(fix.into()), ..Self::ok(cause) }
    }

    /// An operator must act; `fix` says how.
    pub fn fail(cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { status: Status::Fail, ..Self::warn(cause, fix) }
    }

    /// Adds a figure.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, value: impl ToString) -> Self {
        self.evidence.push(Evidence { name: name.into(), value: value.to_string(), threshold: None });
        self
    }

    /// Adds a figure with the threshold from which on it is trouble.
    #[must_use]
    pub fn held_against(
        mut self,
        name: impl Into<String>,
        value: impl ToString,
        threshold: impl ToString,
    ) -> Self {
        let threshold = Some(threshold.to_string());
        self.evidence.push(Evidence { name: name.into(), value: value.to_string(), threshold });
        self
    }
}

/// One question about facts of the type `F`.
#[derive(Debug)]
pub struct Check<F> {
    /// Its name, as `bowline doctor --check` takes it.
    pub name: &'static str,
    /// Its subject, in one line.
    pub about: &'static str,
    /// Judges the facts.
    pub judge: fn(&F) -> Finding,
}

/// A finding with the check that made it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Checked {
    /// The check's name.
    pub check: &'static str,
    /// The check's subject.
    pub about: &'static str,
    /// The finding.
    #[serde(flatten)]
    pub finding: Finding,
}

impl<F> Check<F> {
    /// Runs the check.
    pub fn run(&self, facts: &F) -> Checked {
        Checked { check: self.name, about: self.about, finding: (self.judge)(facts) }
    }
}
