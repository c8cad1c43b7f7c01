//! Receipts: the sequencer's signed statement of an event's sequence number and timestamp.
//!
//! A receipt has two signatures. The first covers the receipt hash and is the one that VES v1 clients check.
//! The second, the [`Attestation`], also covers the timestamp, sequencer and key version, and is shared by
//! receipts that are sealed together. This module does not read the clock or assign sequence numbers. The
//! caller supplies both.

use bowline_types::{EventId, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize, Serializer};
use uuid::Uuid;

use crate::attestation::{self, Attestation};
use crate::check::VerifyKey;
use crate::format::NewerFormat;
use crate::hash::{Hash, Signature};
use crate::keys::SecretKey;
use crate::preimage::{attestation_hash, receipt_hash};

/// The reason a receipt is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReceiptError {
    /// The receipt hash does not match the event and sequence number.
    #[error("the receipt hash does not match this event at sequence number {sequence_number}")]
    Hash {
        /// The sequence number in the receipt.
        sequence_number: u64,
    },
    /// The sequencer's signature over the receipt hash is invalid.
    #[error("the sequencer's signature over the receipt is wrong")]
    Signature,
    /// The sequencer's signature over the receipt, timestamp, sequencer and key version is invalid.
    #[error("the sequencer's attestation of the time is wrong")]
    Attestation,
    /// The receipt requires a newer verifier.
    #[error(transparent)]
    NewerFormat(NewerFormat),
    /// The text is not a receipt.
    #[error("not a receipt: {problem}")]
    Malformed {
        /// A description of the problem.
        problem: String,
    },
}

/// A signed statement that an event was assigned a sequence number at a certain time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The sequencer that assigned the sequence number.
    pub sequencer_id: Uuid,
    /// Tenant and store.
    pub stream: StreamId,
    /// The event.
    pub event_id: EventId,
    /// The event's sequence number in the stream, starting at 1.
    pub sequence_number: u64,
    /// When the sequence number was assigned.
    pub sequenced_at: Timestamp,
    /// The hash of the stream, event ID, sequence number and signing hash.
    pub receipt_hash: Hash,
    /// The sequencer's signature over `receipt_hash`.
    pub signature: Signature,
    /// The version of the sequencer key that signed.
    pub key_version: u32,
    /// The attestation of the timestamp.
    pub attestation: Attestation,
}

/// A sequencer's identity and key.
#[derive(Debug, Clone)]
pub struct SequencerSigner {
    /// The sequencer's ID, which is the same for all of its keys.
    pub sequencer_id: Uuid,
    /// The version of `key`.
    pub key_version: u32,
    /// The signing key.
    pub key: SecretKey,
}

/// An event's position in its stream, to be sealed.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    /// Tenant and store.
    pub stream: StreamId,
    /// The event.
    pub event_id: EventId,
    /// The hash that the event's agent signed.
    pub signing_hash: &'a Hash,
    /// The event's sequence number in the stream.
    pub sequence_number: u64,
    /// When the sequence number was assigned.
    pub sequenced_at: Timestamp,
}

impl SequencerSigner {
    /// Signs a receipt for each placement. The receipts share attestations, so this costs little more than one
    /// signature per event.
    pub fn seal_all(&self, placements: &[Placement<'_>]) -> Vec<Receipt> {
        self.seal_in_groups(placements, attestation::RECEIPTS_MAX)
    }

    /// Signs a receipt for each placement, identical to the one from [`Self::seal`]. A receipt's bytes do not
    /// depend on the other placements.
    pub fn seal_each(&self, placements: &[Placement<'_>]) -> Vec<Receipt> {
        self.seal_in_groups(placements, 1)
    }

    /// Seals the placements with one attestation for each run of `group_size` consecutive receipts.
    fn seal_in_groups(&self, placements: &[Placement<'_>], group_size: usize) -> Vec<Receipt> {
        let hash = |p: &Placement<'_>| receipt_hash(p.stream, p.event_id, p.sequence_number, p.signing_hash);
        let hashes: Vec<Hash> = placements.iter().map(hash).collect();
        let attested = |(hash, p): (&Hash, &Placement<'_>)| {
            attestation_hash(hash, p.sequenced_at, self.sequencer_id, self.key_version)
        };
        let leaves: Vec<Hash> = hashes.iter().zip(placements).map(attested).collect();
        let tree = if group_size > 1 { attestation::tree_with_paths } else { attestation::tree };
        let trees: Vec<(Hash, Vec<Vec<Hash>>)> = leaves.chunks(group_size).map(tree).collect();
        let messages: Vec<&[u8; 32]> =
            hashes.iter().chain(trees.iter().map(|(root, _)| root)).map(Hash::as_bytes).collect();
        let signatures = self.key.sign_all(&messages);
        let (signatures, over_roots) = signatures.split_at(hashes.len().min(signatures.len()));
        let attestations = trees.into_iter().zip(over_roots).flat_map(|((_, paths), signature)| {
            paths.into_iter().map(move |path| Attestation { signature: *signature, path })
        });
        placements
            .iter()
            .zip(hashes.iter().zip(signatures))
            .zip(attestations)
            .map(|((p, (hash, signature)), attestation)| Receipt {
                sequencer_id: self.sequencer_id,
                stream: p.stream,
                event_id: p.event_id,
                sequence_number: p.sequence_number,
                sequenced_at: p.sequenced_at,
                receipt_hash: *hash,
                signature: *signature,
                key_version: self.key_version,
                attestation,
            })
            .collect()
    }

    /// Signs a receipt stating that the event was assigned `sequence_number` at `sequenced_at`.
    pub fn seal(
        &self,
        stream: StreamId,
        event_id: EventId,
        signing_hash: &Hash,
        sequence_number: u64,
        sequenced_at: Timestamp,
    ) -> Receipt {
        let receipt_hash = receipt_hash(stream, event_id, sequence_number, signing_hash);
        let attested = attestation_hash(&receipt_hash, sequenced_at, self.sequencer_id, self.key_version);
        Receipt {
            sequencer_id: self.sequencer_id,
            stream,
            event_id,
            sequence_number,
            sequenced_at,
            receipt_hash,
            signature: self.key.sign(receipt_hash.as_bytes()),
            key_version: self.key_version,
            attestation: Attestation { signature: self.key.sign(attested.as_bytes()), path: Vec::new() },
        }
    }
}

impl Receipt {
    /// Returns the attested hash, which covers the receipt hash, timestamp, sequencer and key version.
    pub fn attestation_hash(&self) -> Hash {
        attestation_hash(&self.receipt_hash, self.sequenced_at, self.sequencer_id, self.key_version)
    }

    /// The hash that the attestation's signature covers.
    pub fn attested_root(&self) -> Hash {
        self.attestation.root(self.attestation_hash())
    }

    /// Verifies both signatures. If `signing_hash` is given, also verifies that the receipt belongs to that
    /// event.
    pub fn verify<K: VerifyKey + ?Sized>(
        &self,
        signing_hash: Option<&Hash>,
        key: &K,
    ) -> Result<(), ReceiptError> {
        self.verify_sequence_signature(signing_hash, key)?;
        match key.verify(self.attested_root().as_bytes(), &self.attestation.signature) {
            true => Ok(()),
            false => Err(ReceiptError::Attestation),
        }
    }

    fn verify_sequence_signature<K: VerifyKey + ?Sized>(
        &self,
        signing_hash: Option<&Hash>,
        key: &K,
    ) -> Result<(), ReceiptError> {
        let sequence_number = self.sequence_number;
        let expected = |hash| receipt_hash(self.stream, self.event_id, sequence_number, hash);
        if signing_hash.is_some_and(|hash| expected(hash) != self.receipt_hash) {
            return Err(ReceiptError::Hash { sequence_number });
        }
        match key.verify(self.receipt_hash.as_bytes(), &self.signature) {
            true => Ok(()),
            false => Err(ReceiptError::Signature),
        }
    }

    /// Returns the JSON that clients receive, with camelCase keys and hashes and signatures in unprefixed
    /// hex.
    pub fn to_json(&self) -> serde_json::Value {
        // Serializing strings and numbers to a `Value` cannot fail.
        serde_json::to_value(self).unwrap_or_default()
    }

    /// Parses the output of `to_json` or the serializer. Rejects unknown members, and an attestation whose
    /// version or hash does not match the other fields.
    pub fn parse(json: &str) -> Result<Self, ReceiptError> {
        let malformed = |problem: String| {
            NewerFormat::find(json).map_or(ReceiptError::Malformed { problem }, ReceiptError::NewerFormat)
        };
        let wire: WireReceipt = serde_json::from_str(json).map_err(|e| malformed(e.to_string()))?;
        if wire.signature_alg != "ed25519" {
            return Err(malformed(format!("expected signatureAlg ed25519, found {}", wire.signature_alg)));
        }
        if let Some(scheme) = wire.receipt_signature_scheme.filter(|scheme| *scheme > 1) {
            return Err(malformed(format!("expected receiptSignatureScheme 0 or 1, found {scheme}")));
        }
        let attestation = Attestation { signature: wire.attestation.signature, path: wire.attestation.path };
        let expected = version(&attestation);
        let version = wire.attestation.version;
        if version != expected || !attestation.has_valid_path_length() {
            let hashes = attestation.path.len();
            return Err(malformed(format!(
                "a version {version} attestation cannot have a path of {hashes} hashes"
            )));
        }
        let receipt = Self {
            sequencer_id: wire.sequencer_id,
            stream: StreamId::new(wire.tenant_id, wire.store_id),
            event_id: wire.event_id,
            sequence_number: wire.sequence_number,
            sequenced_at: wire.sequenced_at,
            receipt_hash: wire.receipt_hash,
            signature: wire.sequencer_signature,
            key_version: wire.sequencer_key_version,
            attestation,
        };
        if receipt.attestation_hash() != wire.attestation.hash {
            return Err(ReceiptError::Attestation);
        }
        Ok(receipt)
    }
}

/// Caches the last verified attestation, which the next receipt in a stream often shares.
#[derive(Debug, Default)]
pub(crate) struct VerifiedAttestationCache(Option<(Uuid, u32, Hash, Signature)>);

impl VerifiedAttestationCache {
    /// Like [`Receipt::verify`], but skips the attestation's signature if it is the same as the previous one.
    pub(crate) fn verify<K: VerifyKey + ?Sized>(
        &mut self,
        receipt: &Receipt,
        signing_hash: &Hash,
        key: &K,
    ) -> Result<(), ReceiptError> {
        let root = receipt.attested_root();
        let attested = (receipt.sequencer_id, receipt.key_version, root, receipt.attestation.signature);
        if self.0 == Some(attested) {
            return receipt.verify_sequence_signature(Some(signing_hash), key);
        }
        receipt.verify(Some(signing_hash), key)?;
        self.0 = Some(attested);
        Ok(())
    }
}

/// The wire format of a receipt. The VES v1 fields come first. The tenant, store and attestation are
/// Bowline's extensions.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WireReceipt {
    sequencer_id: Uuid,
    event_id: EventId,
    sequence_number: u64,
    #[serde(deserialize_with = "Timestamp::exact")]
    sequenced_at: Timestamp,
    #[serde(serialize_with = "serialize_unprefixed")]
    receipt_hash: Hash,
    signature_alg: String,
    #[serde(serialize_with = "serialize_unprefixed")]
    sequencer_signature: Signature,
    sequencer_key_version: u32,
    receipt_signature_scheme: Option<u32>,
    tenant_id: TenantId,
    store_id: StoreId,
    attestation: WireAttestation,
}

/// The wire format of an attestation. Version 3 has a path, and version 2 does not.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WireAttestation {
    version: u32,
    #[serde(serialize_with = "serialize_unprefixed")]
    hash: Hash,
    #[serde(default, skip_serializing_if = "Vec::is_empty", serialize_with = "serialize_each_unprefixed")]
    path: Vec<Hash>,
    #[serde(serialize_with = "serialize_unprefixed")]
    signature: Signature,
}

pub(crate) fn serialize_unprefixed<T: std::fmt::Display, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

fn serialize_each_unprefixed<S: Serializer>(values: &[Hash], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values.iter().map(Hash::to_string))
}

const fn version(attestation: &Attestation) -> u32 {
    if attestation.path.is_empty() { 2 } else { 3 }
}

impl Serialize for Receipt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        WireReceipt {
            sequencer_id: self.sequencer_id,
            event_id: self.event_id,
            sequence_number: self.sequence_number,
            sequenced_at: self.sequenced_at,
            receipt_hash: self.receipt_hash,
            signature_alg: "ed25519".to_owned(),
            sequencer_signature: self.signature,
            sequencer_key_version: self.key_version,
            receipt_signature_scheme: Some(1),
            tenant_id: self.stream.tenant_id,
            store_id: self.stream.store_id,
            attestation: WireAttestation {
                version: version(&self.attestation),
                hash: self.attestation_hash(),
                path: self.attestation.path.clone(),
                signature: self.attestation.signature,
            },
        }
        .serialize(serializer)
    }
}
