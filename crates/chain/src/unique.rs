//! Makes equal requests distinct transactions.
//!
//! Signatures are deterministic, so two callers who read the same nonce and request the same action would sign the same bytes.
//! The node would take the second for a resend and report success to both.

use uuid::Uuid;

use crate::Height;

/// No chain reaches this height, and twice it is still exact in every JSON reader.
const UNREACHABLE: Height = 1 << 52;

/// A random `valid_until` that never expires. Of two concurrent senders, one then gets a nonce error and can sign again.
pub fn unique_valid_until() -> Height {
    UNREACHABLE + Uuid::new_v4().as_u64_pair().1 % UNREACHABLE
}
