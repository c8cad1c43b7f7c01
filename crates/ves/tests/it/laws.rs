//! The laws of the byte rules: properties that hold for every input.
//!
//! Each law takes bytes and panics if they break it. The properties of this suite run the laws on inputs of proptest,
//! and the targets in `fuzz/` run them on inputs of libFuzzer; inputs that libFuzzer found are in `fuzz/seeds` and
//! run here from then on. RFC 8785 is checked against another crate's writer, which orders and escapes for itself and
//! prints numbers with the library that ours uses too; `rfc8785.jsonl` has results of one that shares nothing with
//! it.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use bowline_ves::{
    CanonicalError, Commitment, EncryptedPayload, Envelope, Receipt, TrustedKeys, canonicalize, check_hashes,
    event_signing_hash, payload_plain_hash, verify_export,
};
use serde::Deserializer;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// A canonical form is its own form and equals the one that other implementations compute; a text without one is no
/// JSON that they accept.
pub(crate) fn canonical(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match canonicalize(text) {
        Ok(once) => {
            assert_eq!(canonicalize(std::str::from_utf8(&once).unwrap()).unwrap(), once, "of {text}");
            assert_eq!(other_canonical(text), once, "of {text}");
        }
        Err(CanonicalError::Syntax { problem }) => {
            assert!(serde_json::from_str::<Value>(text).is_err(), "{problem}: {text}");
        }
        // Others write another number than the one that was sent.
        Err(CanonicalError::NumberNotExact { literal }) => {
            assert!(text.contains(literal.as_str()), "{literal} in {text}");
            // A long literal is shortened in the message.
            if literal.len() < 64 {
                assert_ne!(other_canonical(&literal), literal.as_bytes());
            }
        }
        Err(CanonicalError::DuplicateName { name }) => {
            assert!(has_equal_names(text), "{name} in {text}");
        }
    }
}

/// Whether an object of the text has two members of one name.
fn has_equal_names(text: &str) -> bool {
    struct Names<'a>(&'a Cell<bool>);

    impl<'de> DeserializeSeed<'de> for Names<'_> {
        type Value = ();

        fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
            deserializer.deserialize_any(self)
        }
    }

    impl<'de> Visitor<'de> for Names<'_> {
        type Value = ();

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("JSON")
        }

        fn visit_unit<E>(self) -> Result<(), E> {
            Ok(())
        }

        fn visit_bool<E>(self, _: bool) -> Result<(), E> {
            Ok(())
        }

        fn visit_u64<E>(self, _: u64) -> Result<(), E> {
            Ok(())
        }

        fn visit_i64<E>(self, _: i64) -> Result<(), E> {
            Ok(())
        }

        fn visit_f64<E>(self, _: f64) -> Result<(), E> {
            Ok(())
        }

        fn visit_str<E>(self, _: &str) -> Result<(), E> {
            Ok(())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
            while items.next_element_seed(Names(self.0))?.is_some() {}
            Ok(())
        }

        fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
            let mut seen = HashSet::new();
            while let Some(name) = members.next_key::<String>()? {
                if !seen.insert(name) {
                    self.0.set(true);
                }
                members.next_value_seed(Names(self.0))?;
            }
            Ok(())
        }
    }

    let found = Cell::new(false);
    // The text may break off behind the object; what counts is what was read until then.
    drop(Names(&found).deserialize(&mut serde_json::Deserializer::from_str(text)));
    found.get()
}

/// Two texts have the same payload hash exactly if their values are the same, as another implementation sees it.
pub(crate) fn equality(left: &str, right: &str) {
    let (Ok(one), Ok(other)) = (canonicalize(left), canonicalize(right)) else { return };
    let alike = payload_plain_hash(&one, None) == payload_plain_hash(&other, None);
    assert_eq!(alike, other_canonical(left) == other_canonical(right), "{left} and {right}");
}

/// A parsed value survives being printed and parsed again, unchanged.
pub(crate) fn envelope(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let parsed = match Envelope::parse(text) {
        Ok(parsed) => parsed,
        Err(malformed) => {
            assert!(malformed.to_string().len() < 1_000, "a message as long as what was sent: {malformed}");
            return;
        }
    };
    if let Ok(Some(signature)) = bowline_ves::MlDsaSignature::of_event(text, &parsed) {
        let mut json = parsed.to_json();
        signature.attach(&mut json, &parsed);
        assert_eq!(bowline_ves::MlDsaSignature::of_event(&json, &parsed), Ok(Some(signature)));
    }
    let printed = parsed.to_json();
    assert!(!printed.contains(['\n', '\r']), "{printed}");
    let again = Envelope::parse(&printed).unwrap();
    assert_eq!(again.to_json(), printed);
    assert_eq!(event_signing_hash(&again), event_signing_hash(&parsed));
    assert_eq!(check_hashes(&again), check_hashes(&parsed));
    assert_eq!(bowline_ves::check_stored_hashes(&parsed, None) == Ok(None), check_hashes(&parsed).is_ok());
    let at = "2025-01-01T00:00:00.123Z".parse().unwrap();
    assert_eq!(Envelope::parse(&parsed.sequenced_json(7, at)).unwrap(), again);
}

/// No claimed evidence makes the verifier panic, and valid evidence survives being printed.
pub(crate) fn evidence(bytes: &[u8]) {
    let pinned = TrustedKeys { sequencer_keys: Vec::new(), agent_keys: HashMap::new() };
    if let Err(error) = verify_export(bytes, &pinned, |_| {}) {
        assert!(!error.to_string().is_empty());
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(receipt) = Receipt::parse(text) {
        assert_eq!(Receipt::parse(&receipt.to_json().to_string()).unwrap(), receipt);
    }
    if let Ok(commitment) = Commitment::from_json(text) {
        assert_eq!(Commitment::from_json(&commitment.to_json().to_string()).unwrap(), commitment);
        // Whether it holds is of no account; that the question is answered is.
        let _ = (commitment.check(), commitment.follows(None), commitment.follows(Some(&commitment)));
    }
    if let Ok(encrypted) = EncryptedPayload::parse(text) {
        let _ = (encrypted.recipients_hash(), encrypted.cipher_hash(&bowline_ves::Hash::ZERO));
    }
}

fn other_canonical(text: &str) -> Vec<u8> {
    let value: Value = serde_json::from_str(text).unwrap();
    serde_json_canonicalizer::to_vec(&value).unwrap()
}
