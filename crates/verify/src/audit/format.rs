//! The file format of an audit: a header, and an export of the journal with lines of evidence between its lines.
//!
//! Nothing signs the header or the evidence lines as such. Each bundle in them is signed, and the verifier compares every other
//! claim with the journal's events.

use bowline_types::Timestamp;
use bowline_ves::{Envelope, Receipt};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The version that this release writes.
pub const VERSION: u64 = 1;

/// The first line.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Header {
    /// [`VERSION`].
    pub bowline_audit: u64,
    /// The calls to list.
    pub period: Period,
}

/// A half-open range of time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Period {
    /// Its first moment; null for the start of the journal.
    pub from: Option<Timestamp>,
    /// The first moment after it; null for the end of the file.
    pub until: Option<Timestamp>,
}

/// A line that is not part of the export.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum EvidenceLine {
    /// The bundle of a definition that precedes the range.
    AuditDefinition(Box<RawValue>),
    /// It precedes a call's first event in the range.
    AuditCall {
        /// How many outcomes the range has of it.
        outcomes: u64,
        /// The request, with its approval and its outcomes before the range. A request in the range needs none without an approval.
        bundle: Option<Box<RawValue>>,
    },
}

#[derive(Deserialize)]
struct EventLine<'l> {
    #[serde(borrow)]
    event: &'l RawValue,
    #[serde(borrow)]
    receipt: &'l RawValue,
}

impl Header {
    /// The header of this release.
    pub const fn new(period: Period) -> Self {
        Self { bowline_audit: VERSION, period }
    }
}

impl Period {
    /// A period whose missing ends are open.
    pub const fn new(from: Option<Timestamp>, until: Option<Timestamp>) -> Self {
        Self { from, until }
    }

    /// Whether it contains a moment.
    pub fn contains(&self, at: Timestamp) -> bool {
        self.from.is_none_or(|from| from <= at) && self.until.is_none_or(|until| at < until)
    }
}

impl EvidenceLine {
    /// The line without its line feed. A bundle keeps its text.
    pub fn to_json(&self) -> String {
        match self {
            Self::AuditDefinition(bundle) => format!("{{\"audit_definition\":{bundle}}}"),
            Self::AuditCall { outcomes, bundle } => {
                let bundle = bundle.as_ref().map_or("null", |bundle| bundle.get());
                format!("{{\"audit_call\":{{\"outcomes\":{outcomes},\"bundle\":{bundle}}}}}")
            }
        }
    }
}

/// The event of an export's line, if it is one that a node writes for an event. It is not verified here.
pub fn event_of_line(line: &[u8]) -> Result<Option<(Envelope, Receipt)>, String> {
    if !line.starts_with(b"{\"event\":") {
        return Ok(None);
    }
    let EventLine { event, receipt } = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    let envelope = Envelope::parse_stored(event.get()).map_err(|error| error.to_string())?;
    let receipt = Receipt::parse(receipt.get()).map_err(|error| error.to_string())?;
    Ok(Some((envelope, receipt)))
}
