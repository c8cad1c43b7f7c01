//! Checks an event against its agent's policy and the node's security profile.
//!
//! Policies apply to events that clients sign, not to those that the node derives. The rules are those of StateSet's sequencer.

use bowline_store::policies::AgentPolicy;
use bowline_types::json_value;
use bowline_ves::{Envelope, Payload, Rejection};

use crate::config::SecurityProfile;

/// Checks an event against the node's security profile. The event's signatures and hashes must already
/// have been verified.
pub(crate) fn check_profile(profile: SecurityProfile, envelope: &Envelope) -> Result<(), Rejection> {
    if profile == SecurityProfile::Legacy {
        return Ok(());
    }
    if !envelope.is_hybrid() {
        let problem = "the hybrid security profile requires an Ed25519 and ML-DSA-65 signature (scheme 3)";
        return Err(Rejection::policy_violation(problem.to_owned()));
    }
    // The cipher hash binds the version, and only versions 2 and 3 wrap the key with ML-KEM.
    if let Payload::Encrypted(text) = &envelope.payload
        && !json_value(text).is_ok_and(|payload| matches!(payload["enc_version"].as_u64(), Some(2 | 3)))
    {
        let problem = "the hybrid security profile requires ML-KEM-768 key wrapping (enc_version 2 or 3)";
        return Err(Rejection::policy_violation(problem.to_owned()));
    }
    Ok(())
}

pub(crate) fn check(policy: &AgentPolicy, envelope: &Envelope) -> Result<(), Rejection> {
    let Envelope { event_type, entity_type, base_version, payload, .. } = envelope;
    let bytes = payload.text().len();
    let problem = if !policy.enabled {
        return Ok(());
    } else if !allows(&policy.allowed_event_types, event_type) {
        format!("this agent may not append the event type `{event_type}`")
    } else if !allows(&policy.allowed_entity_types, entity_type) {
        format!("this agent may not append to the entity type `{entity_type}`")
    } else if policy.require_base_version && base_version.is_none() && !event_type.ends_with(".created") {
        "this agent must send base_version unless the event type ends in `.created`".to_owned()
    } else if let Some(max) = policy.max_payload_bytes.filter(|max| bytes > *max as usize) {
        format!("the payload has {bytes} bytes; this agent's maximum is {max}")
    } else {
        return Ok(());
    };
    Err(Rejection::policy_violation(problem))
}

fn allows(rules: &[String], name: &str) -> bool {
    rules.iter().any(|rule| rule.strip_suffix('*').map_or(rule == name, |prefix| name.starts_with(prefix)))
}
