//! Whether a step would make a history unreadable for the first release of approvals.
//!
//! The state machine itself decides, on a copy, so this cannot disagree with the choice of a proof's format.

use bowline_ves::Hash;

use super::{EventPosition, Instance};
use crate::record::Record;

impl Instance {
    /// Whether this is the first step that needs the extensions.
    pub fn is_extended_by(&self, record: &Record) -> bool {
        if self.uses_extensions || self.definition.uses_extensions() {
            return false;
        }
        let (version, number) = (self.version + 1, self.number + 1);
        let position =
            EventPosition { version, number, at: self.updated_at, payload: Hash::new([0; 32]), bytes: 0 };
        let mut next = self.clone();
        next.take(record, position).is_ok() && next.uses_extensions
    }
}
