//! Salts the payloads in which the node repeats users' data, so that their hashes reveal nothing after an erasure.

use bowline_types::EventId;
use bowline_ves::SecretKey;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

const SALT_BYTES: usize = 16;

/// A value that only the holder of `key` can derive from the event's ID. An event that is written again has the same one.
pub fn payload_salt(key: &SecretKey, event_id: EventId) -> String {
    let mut padded_key = [0; 64];
    padded_key[..32].copy_from_slice(&key.seed());
    let mac = Hmac::<Sha256>::new(&padded_key.into()).chain_update("BOWLINE_PAYLOAD_SALT_V1");
    hex::encode(&mac.chain_update(event_id.as_bytes()).finalize().into_bytes()[..SALT_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn salt_depends_on_exactly_the_key_and_the_event() {
        let key = SecretKey::from_seed([1; 32]);
        let event_id = EventId::random();
        let salt = payload_salt(&key, event_id);
        assert_eq!(salt, payload_salt(&key, event_id));
        assert_ne!(salt, payload_salt(&key, EventId::random()));
        assert_ne!(salt, payload_salt(&SecretKey::from_seed([2; 32]), event_id));
    }
}
