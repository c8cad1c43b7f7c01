//! The remedy of an error: one sentence that names a command of `bowline`, a setting of the server, or a wait.
//!
//! The commands use the same API. Flags of a command line are not named here: a program has none.

use crate::ApiError;

impl ApiError {
    /// The remedy. The server's own advice has precedence.
    pub fn remedy(&self) -> &str {
        if let Some(advice) = self.advice() {
            return advice;
        }
        match self {
            Self::Unreachable { .. } | Self::Broken { .. } => "start a node with `bowline serve`",
            Self::Plain { .. } => "write http:// in place of https://",
            Self::Unexpected { .. } => "see that the address is a Bowline server of this version",
            Self::Unsendable { .. } => "use the API key as it was handed out, without a line break",
            Self::Unwritable { .. } => "change the request as the message says",
            Self::NoClient { .. } => "see that the system has root certificates that can be read",
            Self::Refused { status, code, .. } => remedy_of_code(code).unwrap_or_else(|| by_status(*status)),
        }
    }
}

/// The remedy for an error code; none if the HTTP status decides.
pub fn remedy_of_code(code: &str) -> Option<&'static str> {
    Some(match code {
        "EVENT_NOT_FOUND" => "list the stream's events with `bowline events list`",
        "BATCH_NOT_FOUND" => "list the commitments with `bowline commitments list --all`",
        "NOT_COMMITTED" => {
            "commit the events that no commitment covers yet with `bowline commitments create`"
        }
        "SEQUENCE_GAP" => "see the last range with `bowline commitments list --all`",
        "BATCH_TOO_LARGE" | "PAYLOAD_TOO_LARGE" => "send less at once",
        "STORAGE_FULL" => "make room on the server's disk; nothing was written",
        "ALREADY_EXISTS" => {
            "list the keys with `bowline keys list`: choose another id, or make a new key with `bowline keys rotate`"
        }
        "DEAD_LETTER_NOT_FOUND" => "list the dead letters with `bowline dead-letters list`",
        "COMMITMENT_CORRECTED" => "see the commitment that replaces it with `bowline commitments show`",
        "COMMITMENT_INTACT" => "find the wrong commitments with `bowline commitments check --all`",
        "SUBSYSTEM_DISABLED" => "set what the message names in the node's configuration, and restart it",
        "ANCHOR_NOT_CONFIGURED" => {
            "set L2_RPC_URL, SET_REGISTRY_ADDRESS and SEQUENCER_PRIVATE_KEY in the node's environment, and restart it"
        }
        "ANCHOR_FAILED" => "find the cause with `bowline anchors status`; the commitment stays valid",
        "ANCHOR_CONFLICT" => "look at the commitment's anchor with `bowline anchors show`",
        "INVALID_TRIGGER" => "change the fields that the message names, and try again",
        "TRIGGER_NOT_FOUND" | "TRIGGER_PART_NOT_FOUND" => {
            "list the triggers with `bowline triggers list`, and their parts with `show`"
        }
        "TRIGGER_CHANGED" => "look at it with `bowline triggers show`, and change its present revision",
        "TOO_MANY_TRIGGERS" => {
            "delete unused triggers, or raise triggers.per_tenant_max or triggers.bytes_max at the server"
        }
        "CONSUMER_NOT_FOUND" => "list the consumers with `bowline consumers list`",
        "CONSUMER_LEASE_LOST" => "take the next batch with `bowline consumers next`, under a longer lease",
        "TOO_MANY_CONSUMERS" => {
            "delete unused consumers with `bowline consumers delete`, or raise consumers.per_tenant_max at the server"
        }
        "ENDPOINT_NOT_FOUND" => "list the endpoints with `bowline endpoints list`",
        "DELIVERY_NOT_FOUND" => "list the deliveries with `bowline deliveries list`",
        "DELIVERY_NOT_ENDED" => "`bowline queue drain` waits until it has ended",
        "AGENT_KEY_NOT_FOUND" => "see the registered keys with `bowline keys list`",
        "INVALID_SIGNATURE" => "sign with the secret key that belongs to the public key",
        "ADMIN_IP_DENIED" => {
            "ask from an address in the server's api.admin_ip_allowlist (ADMIN_IP_ALLOWLIST)"
        }
        "SCHEMA_NOT_FOUND" => "list the schemas with `bowline schemas list`",
        "SCHEMA_VALIDATION_FAILED" => "change the schema as the message says, and try again",
        "RATE_LIMIT_EXCEEDED" | "RATE_LIMITED" => "wait as long as the message says",
        "INVALID_PUBLIC_KEY" => "make a key with `bowline keys generate`",
        "OUTCOME_UNKNOWN" | "TIMEOUT" => "send the same again: an event with the same id is taken once",
        _ => return None,
    })
}

fn by_status(status: u16) -> &'static str {
    match status {
        401 => "give an API key; a node keeps one in admin.key of its data folder",
        403 => "use an API key that has the permission, the tenant and the store",
        404 | 405 => "check the ids, and that the address is a Bowline server of this version",
        429 | 503 => "try again in a few seconds; GET /ready says what the server lacks",
        500..=599 => "look at the server's log for the request id, then try again",
        _ => "change the field that the message names",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_own_advice_comes_first_then_the_code_then_the_status() {
        let advised = r#"{"error":{"code":"ANCHOR_FAILED","message":"x","request_id":"r1","details":{"fix":"buy gas"}}}"#;
        assert_eq!(ApiError::refused(502, None, advised).remedy(), "buy gas");
        let coded = r#"{"error":{"code":"EVENT_NOT_FOUND","message":"no such event"}}"#;
        assert!(ApiError::refused(404, None, coded).remedy().contains("bowline events list"));
        assert!(ApiError::refused(502, None, "Bad Gateway").remedy().contains("server's log"));
    }
}
