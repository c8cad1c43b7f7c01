//! Audits the ML-DSA half of hybrid signatures, which is stored separately from the events.
//!
//! A quick audit checks only that the key and the signature are present.

use bowline_store::{EventTrace, Snapshot, StoreError, key_bundles};

use super::finding::{Finding, FindingKind};

pub(super) async fn findings(
    snapshot: &mut dyn Snapshot,
    page: &[EventTrace],
    is_quick: bool,
) -> Result<Vec<Finding>, StoreError> {
    let mut findings = Vec::new();
    for trace in page {
        let Some(event) = trace.event.as_ref().ok().filter(|event| event.envelope.is_hybrid()) else {
            continue;
        };
        let found = match key_bundles::in_snapshot(snapshot, event).await? {
            Some((key, signature)) if is_quick || key.verify(&event.signing_hash, &signature) => continue,
            Some(_) => "an invalid signature",
            None => "no signature or no key",
        };
        let finding = Finding::new(FindingKind::AgentSignature, "a valid ML-DSA-65 signature", found);
        findings.push(Finding { stream: Some(event.envelope.stream), ..finding.at(trace.sequence_number) });
    }
    Ok(findings)
}
