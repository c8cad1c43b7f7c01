//! `bowline verify receipt FILE`: checks that a sequencer's key signed an event's sequence number and time.
//!
//! The user must supply the key, because a key taken from the receipt would prove nothing.

use std::path::PathBuf;

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandResult;
use bowline_terminal::output;
use bowline_verify::ErrorCode;
use bowline_verify::event::{EventEvidence, EventFile, parse_receipt, signer_of, verify_receipt_alone};
use bowline_ves::{AgentPublicKey, Envelope};
use clap::Args;
use serde_json::json;

use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use super::report::{UnpinnedArgs, VerificationRequirementArgs};
use super::{describe_erasure, read_document, verification_failure};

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
    #[command(flatten)]
    requirements: VerificationRequirementArgs,
}

pub(super) fn run(context: &CommandContext, options: Options) -> CommandResult {
    let text = read_document(&options.file)?;
    let remedy = [(ErrorCode::Unreadable, "get one with `bowline events show EVENT_ID --output json`")];
    let receipt =
        parse_receipt(&text).map_err(|error| verification_failure(error, &options.file, &remedy))?;
    let policy =
        options.requirements.policy(trusted_keys(&options.sequencer_key, options.successions.as_deref())?);
    let event = match &options.event {
        Some(path) => Some(
            EventFile::parse(&read_document(path)?, &policy)
                .map_err(|error| verification_failure(error, path, &remedy))?,
        ),
        // If the file contains the event along with its receipt, verify both.
        None if Envelope::parse_stored(&text).is_ok() => Some(EventFile::parse(&text, &policy)?),
        None => None,
    };
    let remedy =
        "list the sequencer's keys with `bowline keys sequencer`; the receipt contains the key version";
    let key = signer_of(&receipt, None, &policy)
        .map_err(|error| verification_failure(error, &options.file, &[(ErrorCode::Invalid, remedy)]))?;
    let mut report = match &event {
        Some(event) => EventEvidence { receipts: vec![receipt.clone()], ..EventEvidence::default() }
            .verify(event, &policy)?,
        None => verify_receipt_alone(&receipt, &policy)?,
    };
    let event_checked = event.is_some();
    let erasure = event.as_ref().and_then(|event| event.erasure.as_ref());
    // The receipt's hash covers what the agent signed, but not the agent's signature.
    let mut unproven = Vec::from_iter(event_checked.then_some("agent_signature"));
    unproven.extend(
        event.iter().flat_map(|event| &event.unproven).map(String::as_str).filter(|name| *name != "receipt"),
    );
    report.details = json!({
        "valid": true, "event_id": receipt.event_id, "sequence_number": receipt.sequence_number,
        "sequenced_at": receipt.sequenced_at, "sequencer_id": receipt.sequencer_id,
        "key_version": receipt.key_version, "public_key": key, "event_checked": event_checked,
        "unproven": unproven, "erasure": erasure,
    });
    UnpinnedArgs::default().outcome(&report, &policy, "--sequencer-key").print(context, || {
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
            (
                "not proven",
                if event_checked { unproven.join(", ") } else { "the event's content".to_owned() },
            ),
        ])?;
        if let Some(erasure) = erasure {
            output::line(&describe_erasure(erasure))?;
        }
        output::line("the receipt is valid")
    })
}
