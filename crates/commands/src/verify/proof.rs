//! `bowline verify proof FILE`: checks that a leaf is under a Merkle root and, with `--event`, that it is
//! that event's leaf.
//!
//! A root taken from the proof itself shows only that the proof is consistent. `--root` supplies a root that
//! the user trusts, from a commitment, an export or a chain. Without the event, no event's inclusion is
//! proven, because inner nodes and padding leaves also lead to the root.

use std::path::PathBuf;

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandResult;
use bowline_terminal::output;
use bowline_verify::ErrorCode;
use bowline_verify::event::{EventEvidence, EventFile};
use bowline_verify::inclusion::ProofFile;
use bowline_ves::{AgentPublicKey, Hash};
use clap::Args;
use serde_json::json;

use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use super::report::{self, UnpinnedArgs, VerificationRequirementArgs};
use super::{describe_erasure, read_document, verification_failure};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
                        bowline commitments proof 17 --out proof.json\n  \
                        bowline events show EVENT_ID --output json > event.json\n  \
                        bowline verify proof proof.json --event event.json --root HEX")]
pub(crate) struct Options {
    /// The proof's JSON; `-` is standard input
    file: PathBuf,
    /// The trusted Merkle root
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    root: Option<Hash>,
    /// The event's JSON: also check that the leaf is this event's
    #[arg(long, value_name = "FILE")]
    event: Option<PathBuf>,
    /// A trusted sequencer key, to verify the event's receipt and erasure; may be repeated
    #[arg(long, value_name = "HEX", requires = "event", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    #[arg(long, value_name = "FILE", requires = "sequencer_key", help = SUCCESSIONS_HELP)]
    successions: Option<PathBuf>,
    #[command(flatten)]
    requirements: VerificationRequirementArgs,
    #[command(flatten)]
    unpinned: UnpinnedArgs,
}

/// The result for a path without an event.
const NO_EVENT_VERIFIED_NOTE: &str =
    "the path leads to the root, but no event was verified: pass one with --event";

pub(super) fn run(context: &CommandContext, options: Options) -> CommandResult {
    let text = read_document(&options.file)?;
    let mut policy =
        options.requirements.policy(trusted_keys(&options.sequencer_key, options.successions.as_deref())?);
    policy.roots.extend(options.root);
    let remedies = [
        (ErrorCode::Unreadable, "get one with `bowline commitments proof SEQ --out FILE`"),
        (ErrorCode::Incomplete, "pass the root with --root"),
        (ErrorCode::Invalid, "see which commitment has the root with `bowline commitments list --all`"),
    ];
    let proof =
        ProofFile::parse(&text).map_err(|error| verification_failure(error, &options.file, &remedies))?;
    let root = proof.root(&policy).map_err(|error| verification_failure(error, &options.file, &remedies))?;
    let (mut report, unproven, erasure) = match &options.event {
        None => (proof.verify_alone(&policy)?, Vec::new(), None),
        Some(path) => {
            let remedy = (ErrorCode::Incomplete, "pass the key with --sequencer-key");
            let mut event = EventFile::parse(&read_document(path)?, &policy)
                .map_err(|error| verification_failure(error, path, &[remedy]))?;
            let report = EventEvidence { proofs: vec![proof.clone()], ..EventEvidence::default() }
                .verify(&event, &policy)?;
            // The leaf hash does not cover the receipt's timestamp.
            event.unproven.push("sequenced_at".to_owned());
            event.unproven.extend(proof.unproven().map(str::to_owned));
            (report, event.unproven, event.erasure)
        }
    };
    let root_given = options.root.is_some();
    let event_checked = options.event.is_some();
    report.details = json!({
        "valid": true, "path_valid": true, "merkle_root": root, "leaf_hash": proof.leaf_hash, "leaf_index": proof.leaf_index,
        "sequence_number": proof.sequence_number, "root_given": root_given, "event_checked": event_checked,
        "unproven": unproven, "erasure": erasure,
    });
    options.unpinned.outcome(&report, &policy, "--root").print(context, || {
        let number = proof.sequence_number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        output::fields([
            ("organization", report.tenant_id.map_or_else(|| "-".to_owned(), |id| id.to_string())),
            ("sequence number", number),
            ("leaf", proof.leaf_hash.to_string()),
            ("leaf index", format!("{} of a tree of depth {}", proof.leaf_index, proof.proof_path.len())),
            (
                "merkle root",
                format!("{root} ({})", if root_given { "pinned" } else { "from the proof, unsigned" }),
            ),
            ("event", if event_checked { "the leaf is this event's" } else { "not given" }.to_owned()),
            (
                "not proven",
                if event_checked { unproven.join(", ") } else { "any event's inclusion".to_owned() },
            ),
        ])?;
        if let Some(erasure) = &erasure {
            output::line(&describe_erasure(erasure))?;
        }
        if !event_checked {
            output::line(NO_EVENT_VERIFIED_NOTE)?;
        }
        output::line(&format!("the proof is {}", report::conclusion(&report)))
    })
}
