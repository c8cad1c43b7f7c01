//! The sequencer's receipt: an event's number and its time, under two signatures.
//!
//! The first signature covers the receipt hash, as VES v1 clients check it. The second, the [`Attestation`], also covers
//! the time, the sequencer and the key version, which the first leaves open; receipts that are sealed together share it.
//! This file refuses to read the clock and to assign numbers: the caller brings both.

use bowline_types::{EventId, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize, Serializer};
use uuid::Uuid;

use crate::attestation::{self, Attestation};
use crate::check::VerifyKey;
use crate::format::NewerFormat;
use crate::hash::{Hash, Signature};
use crate::keys::SecretKey;
use crate::preimage::{attestation_hash, receipt_hash};

/// Why a receipt is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReceiptError {
    /// The receipt hash is not the one of the event and the number.
    #[error("the receipt hash does not match this event at sequence number {sequence_number}")]
    Hash {
        /// The number that the receipt gives.
        sequence_number: u64,
    },
    /// The sequencer's signature over the receipt hash is wrong.
    #[error("the sequencer's signature over the receipt is wrong")]
    Signature,
    /// The sequencer's signature over receipt, time, sequencer and key version is wrong.
    #[error("the sequencer's attestation of the time is wrong")]
    Attestation,
    /// The receipt requires a newer verifier.
    #[error(transparent)]
    NewerFormat(NewerFormat),
    /// The text is not a receipt.
    #[error("not a receipt: {problem}")]
    Malformed {
        /// The expected and the found value.
        problem: String,
    },
}

/// A signed statement that an event has a sequence number since a certain time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The sequencer that gave the number.
    pub sequencer_id: Uuid,
    /// Tenant and store.
    pub stream: StreamId,
    /// The event.
    pub event_id: EventId,
    /// Its number in the stream, from 1.
    pub sequence_number: u64,
    /// The time at which it got the number.
    pub sequenced_at: Timestamp,
    /// Over stream, event, number and signing hash.
    pub receipt_hash: Hash,
    /// Over `receipt_hash`.
    pub signature: Signature,
    /// Which of the sequencer's keys signed.
    pub key_version: u32,
    /// Of the time.
    pub attestation: Attestation,
}

/// A sequencer's identity and key.
#[derive(Debug, Clone)]
pub struct SequencerSigner {
    /// The sequencer's id, the same for all of its keys.
    pub sequencer_id: Uuid,
    /// Counts the sequencer's keys.
    pub key_version: u32,
    /// The key of that version.
    pub key: SecretKey,
}

/// An event's position in its stream, to be sealed.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    /// Tenant and store.
    pub stream: StreamId,
    /// The event.
    pub event_id: EventId,
    /// The hash that its agent signed.
    pub signing_hash: &'a Hash,
    /// Its number in the stream.
    pub sequence_number: u64,
    /// The time at which it got the number.
    pub sequenced_at: Timestamp,
}

impl SequencerSigner {
    /// Gives every receipt its own attestation (version 2). By default, receipts that are sealed together share one (version 3).
    #[must_use]
    pub fn with_individual_attestations(mut self) -> Self {
        self.key.attests_individually = true;
        self
    }

    /// Signs that each event has its number since its time. With shared attestations, this costs little
    /// more than one signature per event.
    pub fn seal_all(&self, placements: &[Placement<'_>]) -> Vec<Receipt> {
        self.seal_in_groups(
            placements,
            if self.key.attests_individually { 1 } else { attestation::RECEIPTS_MAX },
        )
    }

    /// The receipts of [`Self::seal`], cheaper together: the same bytes whatever else is among the placements.
    pub fn seal_each(&self, placements: &[Placement<'_>]) -> Vec<Receipt> {
        self.seal_in_groups(placements, 1)
    }

    /// Seals with an attestation for so many receipts in a row.
    fn seal_in_groups(&self, placements: &[Placement<'_>], together: usize) -> Vec<Receipt> {
        let hash = |p: &Placement<'_>| receipt_hash(p.stream, p.event_id, p.sequence_number, p.signing_hash);
        let hashes: Vec<Hash> = placements.iter().map(hash).collect();
        let attested = |(hash, p): (&Hash, &Placement<'_>)| {
            attestation_hash(hash, p.sequenced_at, self.sequencer_id, self.key_version)
        };
        let leaves: Vec<Hash> = hashes.iter().zip(placements).map(attested).collect();
        let tree = if together > 1 { attestation::tree_with_paths } else { attestation::tree };
        let trees: Vec<(Hash, Vec<Vec<Hash>>)> = leaves.chunks(together).map(tree).collect();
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

    /// Signs that the event with this stream, id and signing hash has this number since `sequenced_at`.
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
    /// The hash of number, time, sequencer and key version, to which the attestation belongs.
    pub fn attestation_hash(&self) -> Hash {
        attestation_hash(&self.receipt_hash, self.sequenced_at, self.sequencer_id, self.key_version)
    }

    /// The hash that the attestation's signature covers.
    pub fn attested_root(&self) -> Hash {
        self.attestation.root(self.attestation_hash())
    }

    /// Checks both signatures, and with the event's signing hash also that the receipt is that event's.
    pub fn verify<K: VerifyKey + ?Sized>(
        &self,
        signing_hash: Option<&Hash>,
        key: &K,
    ) -> Result<(), ReceiptError> {
        self.verify_number(signing_hash, key)?;
        match key.verify(self.attested_root().as_bytes(), &self.attestation.signature) {
            true => Ok(()),
            false => Err(ReceiptError::Attestation),
        }
    }

    fn verify_number<K: VerifyKey + ?Sized>(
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

    /// The receipt as clients get it: camelCase, hashes and signatures in bare hex.
    pub fn to_json(&self) -> serde_json::Value {
        // Serializing strings and numbers into a tree does not fail.
        serde_json::to_value(self).unwrap_or_default()
    }

    /// Parses what `to_json` or the serializer wrote. A member that is not the receipt's, and an attestation of another
    /// version or over another hash than the fields give, are refused.
    pub fn parse(json: &str) -> Result<Self, ReceiptError> {
        let malformed = |problem: String| {
            NewerFormat::find(json).map_or(ReceiptError::Malformed { problem }, ReceiptError::NewerFormat)
        };
        let wire: Wire = serde_json::from_str(json).map_err(|e| malformed(e.to_string()))?;
        if wire.signature_alg != "ed25519" {
            return Err(malformed(format!("expected signatureAlg ed25519, found {}", wire.signature_alg)));
        }
        if let Some(scheme) = wire.receipt_signature_scheme.filter(|scheme| *scheme > 1) {
            return Err(malformed(format!("expected receiptSignatureScheme 0 or 1, found {scheme}")));
        }
        let attestation = Attestation { signature: wire.attestation.signature, path: wire.attestation.path };
        let (version, expected) = (wire.attestation.version, version(&attestation));
        if version != expected || !attestation.is_short() {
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

/// The last attestation that was found good: the next receipt of a stream often shares it.
#[derive(Debug, Default)]
pub(crate) struct LastAttestation(Option<(Uuid, u32, Hash, Signature)>);

impl LastAttestation {
    /// [`Receipt::verify`], without the same attestation twice in a row.
    pub(crate) fn verify<K: VerifyKey + ?Sized>(
        &mut self,
        receipt: &Receipt,
        signing_hash: &Hash,
        key: &K,
    ) -> Result<(), ReceiptError> {
        let root = receipt.attested_root();
        let attested = (receipt.sequencer_id, receipt.key_version, root, receipt.attestation.signature);
        if self.0 == Some(attested) {
            return receipt.verify_number(Some(signing_hash), key);
        }
        receipt.verify(Some(signing_hash), key)?;
        self.0 = Some(attested);
        Ok(())
    }
}

/// The receipt's JSON. The fields of VES v1 come first; tenant, store and attestation are ours.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Wire {
    sequencer_id: Uuid,
    event_id: EventId,
    sequence_number: u64,
    #[serde(deserialize_with = "Timestamp::exact")]
    sequenced_at: Timestamp,
    #[serde(serialize_with = "bare")]
    receipt_hash: Hash,
    signature_alg: String,
    #[serde(serialize_with = "bare")]
    sequencer_signature: Signature,
    sequencer_key_version: u32,
    receipt_signature_scheme: Option<u32>,
    tenant_id: TenantId,
    store_id: StoreId,
    attestation: WireAttestation,
}

/// Version 3 has a path, and version 2 none.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WireAttestation {
    version: u32,
    #[serde(serialize_with = "bare")]
    hash: Hash,
    #[serde(default, skip_serializing_if = "Vec::is_empty", serialize_with = "each_bare")]
    path: Vec<Hash>,
    #[serde(serialize_with = "bare")]
    signature: Signature,
}

pub(crate) fn bare<T: std::fmt::Display, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

fn each_bare<S: Serializer>(values: &[Hash], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values.iter().map(Hash::to_string))
}

const fn version(attestation: &Attestation) -> u32 {
    if attestation.path.is_empty() { 2 } else { 3 }
}

impl Serialize for Receipt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Wire {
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
