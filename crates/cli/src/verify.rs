//! `bowline verify`: exports, proofs, receipts and whole stores, checked on this machine from their own bytes.
//!
//! It refuses to ask a node; only `verify anchor` uses the network, to read a chain. A file's claims about itself
//! prove only that it is whole; the report says which keys and roots were given and which came from the file.

#[cfg(feature = "anchor")]
pub(crate) mod anchor;
pub(crate) mod bundle;
pub(crate) mod export;
pub(crate) mod pins;
mod proof;
mod receipt;
#[cfg(feature = "chain")]
mod state_proof;
pub(crate) mod store;

use std::path::Path;

use bowline_types::Timestamp;
use bowline_ves::erasure::{self, Erasure};
use bowline_ves::{AgentPublicKey, Envelope, Hash, NewerFormat, event_signing_hash};
use clap::Subcommand;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::terminal::context::Context;
#[cfg(feature = "anchor")]
use crate::terminal::context::block_on;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::output;

/// The remedy for a document in a newer format.
const UPGRADE: &str = "upgrade bowline and verify the file again; until then it is unverified";

/// `bowline verify`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Check every hash, signature, receipt, number and root of an export
    Export(export::Options),
    #[cfg(feature = "anchor")]
    /// Check an export, and that its commitments are on a chain
    Anchor(anchor::Options),
    #[cfg(feature = "approvals")]
    /// Check who decided an approval, and by which rules
    Approval(crate::approvals::verify::Options),
    /// Check a file from `bowline prove`, and print its story
    Bundle(bundle::Options),
    /// Check an event's inclusion proof against a Merkle root
    Proof(proof::Options),
    /// Check that a sequencer signed an event's number and time
    Receipt(receipt::Options),
    #[cfg(feature = "chain")]
    /// Check a proof that a key is present in or absent from a chain's state
    StateProof(state_proof::Options),
    /// Check a whole store: numbers, hashes, signatures, receipts, commitments, cursors
    Store(store::Options),
}

pub(crate) fn run(context: &Context, command: Command) -> Outcome {
    context.refuse_curl()?;
    match command {
        Command::Export(options) => export::run(context, &options),
        #[cfg(feature = "anchor")]
        Command::Anchor(options) => block_on(anchor::run(context, options)),
        #[cfg(feature = "approvals")]
        Command::Approval(options) => crate::approvals::verify::run(context, options),
        Command::Bundle(options) => bundle::run(context, options),
        Command::Proof(options) => proof::run(context, options),
        Command::Receipt(options) => receipt::run(context, options),
        #[cfg(feature = "chain")]
        Command::StateProof(options) => state_proof::run(context, options),
        Command::Store(options) => store::run(context, options),
    }
}

/// A file's name, or standard input for `-`.
fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// The whole text of a small file, or of standard input for `-`.
pub(crate) fn read_document(path: &Path) -> Result<String, Failure> {
    bowline_files::read_text(path)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
}

impl From<NewerFormat> for Failure {
    fn from(newer: NewerFormat) -> Self {
        Self::usage(newer.to_string()).next(UPGRADE)
    }
}

/// One line about a verified erasure.
fn describe_erasure(erasure: &Erasure) -> String {
    let Erasure { sequence_number, event_id, erased_at, requested_by, reason, .. } = erasure;
    let text = format!(
        "the payload of event {sequence_number} ({event_id}) was erased at {erased_at} by {requested_by}: {reason}"
    );
    output::shown(&text, usize::MAX)
}

/// An event in the output format of `bowline events show --output json`.
struct EventFile {
    envelope: Envelope,
    signing_hash: Hash,
    sequence_number: Option<u64>,
    sequenced_at: Option<Timestamp>,
    /// The receipt that the file has with it.
    receipt: Option<Box<RawValue>>,
    /// Members of the file that neither the agent's signature nor the sequencer's covers.
    unproven: Vec<String>,
    erasure: Option<Erasure>,
}

impl EventFile {
    /// Reads an event and checks its payload against the hash that the agent signed, or its erasure against `sequencer_keys`.
    fn read(path: &Path, sequencer_keys: &[AgentPublicKey]) -> Result<Self, Failure> {
        Self::parse(&read_document(path)?, path, sequencer_keys)
    }

    /// The same of a text that was read from `path`.
    fn parse(text: &str, path: &Path, sequencer_keys: &[AgentPublicKey]) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct Sequenced {
            sequence_number: Option<u64>,
            sequenced_at: Option<Timestamp>,
            receipt: Option<Box<RawValue>>,
            erasure: Option<Box<RawValue>>,
        }
        NewerFormat::find(text).map_or(Ok(()), Err)?;
        let not_an_event =
            |problem: String| Failure::usage(format!("{} is not an event: {problem}", path.display()));
        let envelope = Envelope::parse_stored(text).map_err(|error| not_an_event(error.to_string()))?;
        let Sequenced { sequence_number, sequenced_at, receipt, erasure } =
            serde_json::from_str(text).map_err(|error| not_an_event(error.to_string()))?;
        let own = receipt.as_ref().and_then(|text| bowline_ves::Receipt::parse(text.get()).ok());
        let invalid = |problem: String| Failure::no(format!("the event {}: {problem}", envelope.event_id));
        let (erasure, warning) = match erasure {
            Some(_) if sequencer_keys.is_empty() => {
                return Err(Failure::usage(
                    "the event has an erasure, which only the sequencer's key can verify",
                )
                .next("pass the key with --sequencer-key"));
            }
            Some(record) => {
                let number =
                    sequence_number.ok_or_else(|| not_an_event("it has no sequence_number".to_owned()))?;
                let verified = erasure::verify(record.get(), &envelope, number, sequencer_keys);
                (Some(verified.map_err(|error| invalid(error.to_string()))?), None)
            }
            None => {
                let checked =
                    bowline_ves::check_stored_hashes(&envelope, own.as_ref().map(|own| &own.attestation));
                (None, checked.map_err(|rejection| invalid(rejection.to_string()))?)
            }
        };
        let signing_hash = event_signing_hash(&envelope);
        let mut unproven = Envelope::unproven_members(text);
        if erasure.is_some() {
            unproven.retain(|name| name != "erasure" && name != "payload_removed");
        }
        if let Some(warning) = warning {
            output::talk(&format!("warning: only an earlier release accepted such a payload: {warning}"));
            unproven.push("ambiguous_payload".to_owned());
        }
        Ok(Self { envelope, signing_hash, sequence_number, sequenced_at, receipt, unproven, erasure })
    }
}
