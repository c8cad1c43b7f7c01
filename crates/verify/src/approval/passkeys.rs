//! What passkeys add to the verification of an approval: the binding to the organization, warnings, and pins.
//!
//! The workflow's rules have already checked each signature. A policy with pinned passkeys fails for a file from which the
//! signatures, or the decisions themselves, were removed.

use bowline_ves::{Hash, Receipt};
use bowline_workflow::{Instance, Outcome, Record};

use super::Proven;
use crate::{Error, ErrorCode, Policy};

/// The passkeys of one approval's decisions.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PasskeyEvidence {
    /// Who decided when, and with which passkey.
    decisions: Vec<(String, Option<Hash>)>,
    pub(super) warnings: Vec<String>,
}

impl PasskeyEvidence {
    /// Notes a record, given the request as it was before it.
    pub(super) fn add(
        &mut self,
        before: &Instance,
        record: &Record,
        receipt: &Receipt,
    ) -> Result<(), String> {
        let name = &record.actor.name;
        if before.is_decision(record.actor.id, &record.action) {
            self.decisions.push((
                format!("{name} at {}", receipt.sequenced_at),
                record.passkey.as_ref().and_then(|passkey| passkey.fingerprint()),
            ));
        }
        let Some(passkey) = &record.passkey else { return Ok(()) };
        if passkey.organization != receipt.stream.tenant_id {
            return Err("its passkey signed for another organization".to_owned());
        }
        if receipt.sequenced_at > passkey.expires_at {
            self.warnings.push(format!(
                "the decision of {name} was recorded after its passkey's signature had expired."
            ));
        }
        if let Some(at) = passkey.proof.as_ref().and_then(|proof| proof.reset_at) {
            self.warnings.push(format!(
                "{name} signed with a passkey that was enrolled after an administrator's reset at {at}."
            ));
        }
        Ok(())
    }
}

/// Requires a pinned passkey for every decision, and a decision for every approval.
pub(crate) fn enforce_pins(approvals: &[Proven], policy: &Policy) -> Result<(), Error> {
    let violation = |problem: String| Err(Error::new(ErrorCode::PolicyViolated, problem));
    if policy.passkeys.is_empty() {
        return Ok(());
    }
    if approvals.is_empty() {
        return violation("the file has no decision, so no pinned passkey signed it".to_owned());
    }
    for Proven { passkeys, instance, .. } in approvals {
        let is_pinned = |key: &Option<Hash>| key.is_some_and(|key| policy.passkeys.contains(&key));
        if let Some((name, _)) = passkeys.decisions.iter().find(|(_, key)| !is_pinned(key)) {
            return violation(format!("the decision of {name} is not signed with a pinned passkey"));
        }
        if instance.outcome() == Some(Outcome::Approved)
            && (passkeys.decisions.is_empty() || instance.is_escalated)
        {
            return violation(format!("`{}` was approved without a person's decision", instance.title));
        }
    }
    Ok(())
}
