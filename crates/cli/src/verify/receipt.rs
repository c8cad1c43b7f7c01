//! `bowline verify receipt FILE`: whether a sequencer's key signed an event's number and time.
//!
//! The key must be given: a receipt that brought its own would prove nothing.

use std::path::{Path, PathBuf};

use bowline_ves::{
    AgentPublicKey, CanonicalError, Envelope, NewerFormat, Receipt, ReceiptError, canonicalize,
};
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use super::{EventFile, describe_erasure, read_document};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// `bowline verify receipt`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The receipt's JSON, or an event with its receipt; `-` is standard input
    file: PathBuf,
    /// A trusted public key of the sequencer; may be repeated
    #[arg(long, value_name = "HEX", required = true, value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    #[arg(long, value_name = "FILE", requires = "sequencer_key", help = SUCCESSIONS_HELP)]
    successions: Option<PathBuf>,
    /// The event's JSON: also check that the receipt is this event's
    #[arg(long, value_name = "FILE")]
    event: Option<PathBuf>,
}

pub(super) fn run(context: &Context, options: Options) -> Outcome {
    let text = read_document(&options.file)?;
    NewerFormat::find(&text).map_or(Ok(()), Err)?;
    twice(&text, &options.file)?;
    let receipt = Receipt::parse(inner(&text)).map_err(|error| match error {
        ReceiptError::Malformed { .. } => Failure::usage(format!("{}: {error}", options.file.display()))
            .next("get one with `bowline events show EVENT_ID --output json`"),
        _ => Failure::no(error.to_string()),
    })?;
    let trusted = trusted_keys(&options.sequencer_key, options.successions.as_deref())?;
    let event = match &options.event {
        Some(path) => Some(EventFile::read(path, &trusted)?),
        // A file that holds the event with its receipt is looked at whole.
        None if Envelope::parse_stored(&text).is_ok() => {
            Some(EventFile::parse(&text, &options.file, &trusted)?)
        }
        None => None,
    };
    if let Some(event) = &event {
        check_event(&receipt, event)?;
    }
    let signing_hash = event.as_ref().map(|event| &event.signing_hash);
    let mut checks = trusted.iter().map(|key| receipt.verify(signing_hash, key).map(|()| key));
    // One key must have made both signatures; on failure the first key's error is reported.
    let first = checks.next().unwrap_or(Err(ReceiptError::Signature));
    let key = match first {
        Ok(key) => key,
        Err(error) => checks.find_map(Result::ok).ok_or_else(|| {
            Failure::no(error.to_string())
                .next("list the sequencer's keys with `bowline keys sequencer`; the receipt contains the key version")
        })?,
    };
    report(context, &receipt, key, event.as_ref())
}

fn check_event(receipt: &Receipt, event: &EventFile) -> Result<(), Failure> {
    let same = receipt.event_id == event.envelope.event_id
        && receipt.stream == event.envelope.stream
        && event.sequence_number.is_none_or(|number| number == receipt.sequence_number);
    if !same {
        return Err(Failure::no(format!(
            "the receipt is for event {} at {}, not for this event",
            receipt.event_id, receipt.sequence_number
        )));
    }
    if event.erasure.is_none() {
        bowline_ves::check_stored_hashes(&event.envelope, Some(&receipt.attestation))
            .map_err(|rejection| Failure::no(rejection.to_string()))?;
    }
    match event.sequenced_at.filter(|at| *at != receipt.sequenced_at) {
        None => Ok(()),
        Some(at) => Err(Failure::no(format!(
            "the event says that it was sequenced at {at}, the receipt says {}",
            receipt.sequenced_at
        ))),
    }
}

/// Members of an event that a receipt leaves open. Its hash covers what the agent signed, and not the agent's signature.
fn unproven(receipt: &Receipt, event: &EventFile) -> Vec<String> {
    let own = event.receipt.as_ref().and_then(|text| Receipt::parse(text.get()).ok());
    let is_the_same = own.as_ref() == Some(receipt);
    let mut names = vec!["agent_signature".to_owned()];
    names.extend(event.unproven.iter().filter(|name| !(is_the_same && *name == "receipt")).cloned());
    names
}

fn report(context: &Context, receipt: &Receipt, key: &AgentPublicKey, event: Option<&EventFile>) -> Outcome {
    let event_checked = event.is_some();
    let erasure = event.and_then(|event| event.erasure.as_ref());
    let unproven = event.map(|event| unproven(receipt, event)).unwrap_or_default();
    if context.is_json() {
        let answer = json!({
            "valid": true, "event_id": receipt.event_id, "sequence_number": receipt.sequence_number,
            "sequenced_at": receipt.sequenced_at, "sequencer_id": receipt.sequencer_id,
            "key_version": receipt.key_version, "public_key": key, "event_checked": event_checked,
            "unproven": unproven, "erasure": erasure,
        });
        output::line(&answer.to_string())?;
        return Ok(Exit::Done);
    }
    output::fields([
        ("stream", receipt.stream.to_string()),
        ("event", receipt.event_id.to_string()),
        ("sequence number", receipt.sequence_number.to_string()),
        ("sequenced at", receipt.sequenced_at.to_string()),
        ("sequencer", format!("{} key version {}", receipt.sequencer_id, receipt.key_version)),
        ("signed by", format!("0x{key}")),
        (
            "content",
            if event_checked { "it is this event's" } else { "not checked; pass --event" }.to_owned(),
        ),
        ("not proven", if event_checked { unproven.join(", ") } else { "the event's content".to_owned() }),
    ])?;
    if let Some(erasure) = erasure {
        output::line(&describe_erasure(erasure))?;
    }
    output::line("the receipt is valid")?;
    Ok(Exit::Done)
}

/// Refuses a document that gives a member twice: readers may take either.
fn twice(text: &str, path: &Path) -> Result<(), Failure> {
    // An event's payload is validated separately, by the rules for stored events.
    let without_payload = Envelope::parse_stored(text).ok().and_then(|_| {
        let members: std::collections::HashMap<String, &RawValue> = serde_json::from_str(text).ok()?;
        let payload = members.get("payload")?.get();
        let start = payload.as_ptr().addr() - text.as_ptr().addr();
        Some(format!("{}null{}", &text[..start], &text[start + payload.len()..]))
    });
    match canonicalize(without_payload.as_deref().unwrap_or(text)) {
        Err(error @ CanonicalError::DuplicateName { .. }) => {
            Err(Failure::no(format!("{}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

/// The receipt itself, also from an event that contains it.
fn inner(text: &str) -> &str {
    #[derive(Deserialize)]
    struct Carrier<'a> {
        #[serde(borrow)]
        receipt: Option<&'a RawValue>,
    }
    match serde_json::from_str(text) {
        Ok(Carrier { receipt: Some(receipt) }) => receipt.get(),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_found_within_its_event() {
        assert_eq!(inner(r#"{"event_id":"x","receipt":{"a": 1}}"#), r#"{"a": 1}"#);
        assert_eq!(inner(r#"{"a":1}"#), r#"{"a":1}"#);
    }
}
