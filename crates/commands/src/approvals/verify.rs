//! `bowline verify approval FILE`: verifies an approval's proof file offline.
//!
//! Keys and roots taken from the file show only that it is internally consistent, so users pass those that
//! they trust as options. The report lists what remains unproven.

use std::fs;
use std::path::PathBuf;

use bowline_approvals::card::ApprovalSummaryCard;
use bowline_approvals::proof::page;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_verify::approval::{Anchored, Pins, Proven, hash_of_document, verify};
use bowline_verify::{ErrorCode, Report};
use bowline_ves::{AgentPublicKey, Hash};
use clap::Args;

use crate::verify::local_key::LocalSequencerKeys;
use crate::verify::pins::{SUCCESSIONS_HELP, trusted_keys};
use crate::verify::report::{self, UnpinnedArgs, VerificationRequirementArgs};
use crate::verify::{read_document, verification_failure};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
                        bowline approvals proof ID --out approval.json\n  \
                        bowline verify approval approval.json --sequencer-key HEX --document contract.pdf")]
pub(crate) struct Options {
    /// The proof's JSON; `-` is standard input
    file: PathBuf,
    /// The sequencer's trusted public key; may be repeated
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    #[arg(long, value_name = "FILE", requires = "sequencer_key", help = SUCCESSIONS_HELP)]
    successions: Option<PathBuf>,
    /// A trusted Merkle root of a commitment; may be repeated
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    root: Vec<Hash>,
    /// A document that the approval must have; may be repeated
    #[arg(long, value_name = "FILE")]
    document: Vec<PathBuf>,
    /// Write the proof as a human-readable, printable page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    requirements: VerificationRequirementArgs,
    #[command(flatten)]
    unpinned: UnpinnedArgs,
}

/// Describes the on-chain anchors that the file claims for its roots. They are not checked.
fn describe_anchors(anchors: &[Anchored]) -> String {
    let place = |anchor: &Anchored| {
        let transaction = anchor.tx_hash.map(|hash| format!(", transaction {hash}")).unwrap_or_default();
        format!("root {} on chain {}{transaction}", anchor.merkle_root, anchor.chain_id)
    };
    match anchors {
        [] => "none in the file".to_owned(),
        _ => format!("claimed, not checked: {}", anchors.iter().map(place).collect::<Vec<_>>().join("; ")),
    }
}

pub(crate) fn run(context: &CommandContext, options: Options) -> CommandResult {
    let text = read_document(&options.file)?;
    let sequencer_keys = trusted_keys(&options.sequencer_key, options.successions.as_deref())?;
    let mut policy = options.requirements.policy(sequencer_keys);
    policy.roots = options.root;
    let remedy = (ErrorCode::Unreadable, "get one with `bowline approvals proof ID --out FILE`");
    let verified = LocalSequencerKeys::find(context, &policy).verify(&mut policy, |policy| {
        let proven = verify(&text, &Pins::from(policy))?;
        let report = proven.report(policy)?;
        Ok((proven, report))
    });
    let (proven, report) = verified.map_err(|error| verification_failure(error, &options.file, &[remedy]))?;
    let trusted = Pins::from(&policy);
    let instance = &proven.instance;
    for path in &options.document {
        let content = fs::read(path)
            .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))?;
        let found = hash_of_document(&content);
        if !instance.documents.values().any(|document| document.sha256 == found) {
            return Err(CommandError::negative_result(format!(
                "{} is not a document of this approval: its SHA-256 is {found}",
                path.display()
            )));
        }
    }
    if let Some(path) = &options.html {
        fs::write(path, page(&proven, &hash_of_document(text.as_bytes()), &trusted))
            .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", path.display())))?;
    }
    options
        .unpinned
        .outcome(&report, &policy, "--sequencer-key")
        .print(context, || print(&proven, &trusted, &report))
}

fn print(proven: &Proven, trusted: &Pins, report: &Report) -> Result<(), CommandError> {
    let Proven { instance, steps, .. } = proven;
    let key_given = !trusted.sequencer_keys.is_empty();
    let roots_given = !trusted.roots.is_empty();
    // Print plain lines, because a table would truncate names and actions to fit the terminal.
    for step in steps {
        let on_behalf = step.on_behalf_of.as_ref().map(|name| format!(" for {name}")).unwrap_or_default();
        let passkey = step.passkey.map(|key| format!(", passkey {key}")).unwrap_or_default();
        let line = format!(
            "{}  {}  {}{on_behalf}: {} (signed by {}{passkey})",
            step.number, step.at, step.actor, step.told, step.signed_by
        );
        output::line(&output::sanitize(&line, usize::MAX))?;
    }
    let source = |is_given: bool| if is_given { "pinned" } else { "from the file" }.to_owned();
    output::fields([
        ("organization", proven.tenant_id.to_string()),
        ("approval", format!("{} ({})", instance.title, instance.id)),
        ("status", instance.status().to_owned()),
        ("workflow", format!("{}, SHA-256 {}", instance.definition.name, instance.workflow_hash)),
        ("sequencer's key", source(key_given)),
        ("merkle roots", source(roots_given)),
        ("anchors", describe_anchors(&proven.anchors)),
    ])?;
    super::show::print_content(&ApprovalSummaryCard::from_instance(instance), &instance.documents)?;
    output::line(&output::sanitize(&format!("signed data: {}", instance.data), usize::MAX))?;
    report::print_unproven(report)?;
    if instance.is_status_corrected() {
        output::line(&format!(
            "status corrected: earlier releases reported APPROVED for this request; it is {}",
            instance.status()
        ))?;
    }
    let open = if instance.outcome().is_none() { " (not decided)" } else { "" };
    output::line(&format!(
        "the proof is {}; the request is {}{open}",
        report::conclusion(report),
        instance.status()
    ))
}
