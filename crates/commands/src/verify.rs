//! `bowline verify`: verifies exports, proofs, receipts and whole stores locally, from their raw bytes.
//!
//! It never calls a node, and only `verify anchor` uses the network, to read a chain. A file's claims about
//! itself prove only that it is internally consistent, so the report says which keys and roots the user
//! supplied and which came from the file.

#[cfg(feature = "anchor")]
pub mod anchor;
mod audit;
pub(crate) mod bundle;
pub(crate) mod export;
mod files;
pub(crate) mod local_key;
pub(crate) mod pins;
mod proof;
mod receipt;
pub(crate) mod report;
#[cfg(feature = "chain")]
mod state_proof;
pub(crate) mod store;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bowline_terminal::context::CommandContext;
#[cfg(feature = "anchor")]
use bowline_terminal::context::block_on;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_verify::{Error, ErrorCode};
use bowline_ves::erasure::Erasure;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Check every hash, signature, receipt, number and root of an export
    Export(export::CommandOptions),
    #[cfg(feature = "anchor")]
    /// Check an export, and that its commitments are on a chain
    Anchor(anchor::Options),
    #[cfg(feature = "approvals")]
    /// Check who decided an approval, and by which rules
    Approval(crate::approvals::verify::Options),
    /// Check a file from `bowline audit`, and list its calls, rules and approvers
    Audit(audit::Options),
    /// Check a file from `bowline prove`, and print its story
    Bundle(bundle::Options),
    /// Check several files together, and detect forks and superseded events
    Files(files::Options),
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

pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    context.reject_curl()?;
    match command {
        Command::Export(options) => export::run(context, &options),
        #[cfg(feature = "anchor")]
        Command::Anchor(options) => block_on(anchor::run(context, options)),
        #[cfg(feature = "approvals")]
        Command::Approval(options) => crate::approvals::verify::run(context, options),
        Command::Audit(options) => audit::run(context, options),
        Command::Bundle(options) => bundle::run(context, options),
        Command::Files(options) => files::run(context, options),
        Command::Proof(options) => proof::run(context, options),
        Command::Receipt(options) => receipt::run(context, options),
        #[cfg(feature = "chain")]
        Command::StateProof(options) => state_proof::run(context, options),
        Command::Store(options) => store::run(context, options),
    }
}

/// Whether `path` is `-`, which means standard input.
fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Opens a file or standard input, and returns its size if it is known.
fn open_input(path: &Path) -> io::Result<(Option<u64>, Box<dyn Read>)> {
    if is_stdin(path) {
        return Ok((None, Box::new(io::stdin())));
    }
    let file = File::open(path)?;
    Ok((file.metadata().ok().map(|metadata| metadata.len()), Box::new(file)))
}

/// Reads a small file in full, or standard input for `-`.
pub fn read_document(path: &Path) -> Result<String, CommandError> {
    bowline_files::read_text(path)
        .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))
}

/// Converts a file's verification error into a failure, adding the advice for its code if there is any.
pub(crate) fn verification_failure(
    mut error: Error,
    path: &Path,
    remedies: &[(ErrorCode, &str)],
) -> CommandError {
    if error.code == ErrorCode::Unreadable {
        error.message = format!("{}: {error}", path.display());
    }
    match remedies.iter().find(|(code, _)| *code == error.code) {
        Some((_, remedy)) => CommandError::from(error).with_hint(*remedy),
        None => error.into(),
    }
}

/// One line about a verified erasure.
fn describe_erasure(erasure: &Erasure) -> String {
    output::sanitize(&bowline_verify::event::describe_erasure(erasure), usize::MAX)
}
