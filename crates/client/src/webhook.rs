//! What a receiver checks of a webhook, after the convention of Standard Webhooks (standardwebhooks.com, version 1).
//!
//! It needs no server. A delivery that is repeated has its former id, and telling it from the first one is the receiver's business.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_types::Timestamp;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// Seconds by which the signed time may differ from now.
const TOLERANCE_SECS: u64 = 300;

/// A webhook as it arrived.
#[derive(Debug, Clone, Copy)]
pub struct Webhook<'a> {
    /// The header `webhook-id`.
    pub id: &'a str,
    /// The header `webhook-timestamp`: seconds since 1970.
    pub timestamp: &'a str,
    /// The header `webhook-signature`.
    pub signature: &'a str,
    /// The body, byte for byte.
    pub body: &'a [u8],
}

/// Why a webhook must not be believed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    /// The receiver's own secret can't be used.
    #[error("the secret must be `whsec_` followed by base64")]
    Secret,
    /// The header `webhook-timestamp` has no number.
    #[error("webhook-timestamp is not a number")]
    Timestamp,
    /// It was signed long ago, or is of the future.
    #[error("webhook-timestamp is too far from the current time")]
    Late,
    /// Somebody else signed it, or changed it.
    #[error("no signature matches this secret")]
    Signature,
}

impl Webhook<'_> {
    /// Checks that a holder of the secret signed exactly this a short time ago.
    ///
    /// # Errors
    /// Why it must not be believed.
    pub fn verify(&self, secret: &str, now: Timestamp) -> Result<(), WebhookError> {
        let secret = secret.strip_prefix("whsec_").and_then(|encoded| STANDARD.decode(encoded).ok());
        let secret = secret.ok_or(WebhookError::Secret)?;
        let timestamp: i64 = self.timestamp.parse().map_err(|_| WebhookError::Timestamp)?;
        if (now.micros() / 1_000_000).abs_diff(timestamp) > TOLERANCE_SECS {
            return Err(WebhookError::Late);
        }
        let mut mac = Hmac::<Sha256>::new_from_slice(&secret).map_err(|_| WebhookError::Secret)?;
        mac.update(format!("{}.{timestamp}.", self.id).as_bytes());
        mac.update(self.body);
        let mut given =
            self.signature.split(' ').filter_map(|one| STANDARD.decode(one.strip_prefix("v1,")?).ok());
        // Compared in a time that does not tell how much of it is right.
        match given.any(|given| mac.clone().verify_slice(&given).is_ok()) {
            true => Ok(()),
            false => Err(WebhookError::Signature),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_signed_is_believed_and_nothing_else() {
        // The example of the specification.
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let now = Timestamp::from_micros(1_614_265_400_000_000);
        let arrived = Webhook {
            id: "msg_p5jXN8AQM9LWM0D4loKWxJek",
            timestamp: "1614265330",
            signature: "v1,AAAA v1a,x v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
            body: br#"{"test": 2432232314}"#,
        };
        assert_eq!(arrived.verify(secret, now), Ok(()));
        assert_eq!(arrived.verify("whsec_AAAA", now), Err(WebhookError::Signature));
        assert_eq!(arrived.verify("AAAA", now), Err(WebhookError::Secret));
        let late = Timestamp::from_micros(now.micros() + 600_000_000);
        assert_eq!(arrived.verify(secret, late), Err(WebhookError::Late));
        for (changed, error) in [
            (Webhook { body: b"{}", ..arrived }, WebhookError::Signature),
            (Webhook { id: "msg_2", ..arrived }, WebhookError::Signature),
            (Webhook { timestamp: "x", ..arrived }, WebhookError::Timestamp),
        ] {
            assert_eq!(changed.verify(secret, now), Err(error));
        }
    }
}
