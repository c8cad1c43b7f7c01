//! `bowline verify state-proof FILE`: checks offline that a key is present in, or absent from, a chain's
//! state.
//!
//! The proof leads to a state root. `--root` supplies a trusted root, and `--header` takes it from a block's
//! signed header. `--sequencer` names the key that must have signed the header, and `--chain` the chain that
//! the block must belong to, because one key may produce blocks for several chains. Anything taken from the
//! proof itself is reported as unproven. Unchecked fields are also listed, such as a block's `stateRoot` next
//! to its signed header.

use std::path::PathBuf;

use bowline_chain::{Account, ChainId};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_verify::state::{self, ChainPins, VerifiedState, describe_key, text_or_hex};
use bowline_verify::{ErrorCode, Policy};
use bowline_ves::Hash;
use clap::Args;

use super::{read_document, report, verification_failure};

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  bowline chain proof acc://counter.acme count > proof.json
  bowline chain block --output json | jq -r .stateRoot      # at a node that you trust
  bowline verify state-proof proof.json --root HEX")]
pub(crate) struct Options {
    /// The proof's JSON; `-` is standard input
    file: PathBuf,
    /// The trusted state root
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    #[arg(conflicts_with_all = ["header", "sequencer", "chain"])]
    root: Option<Hash>,
    /// A file with a block's signed header, in hex or as a block's JSON
    #[arg(long, value_name = "FILE")]
    header: Option<PathBuf>,
    /// The key that must have signed the header
    #[arg(long, value_name = "HEX")]
    sequencer: Option<Account>,
    /// The chain that the block must belong to
    #[arg(long, value_name = "ID")]
    chain: Option<ChainId>,
    /// Fail unless a root or key is pinned
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    unpinned: report::UnpinnedArgs,
}

pub(super) fn run(context: &CommandContext, options: Options) -> CommandResult {
    let text = read_document(&options.file)?;
    let pins = ChainPins {
        roots: Vec::from_iter(options.root),
        signers: Vec::from_iter(options.sequencer),
        chain: options.chain,
        header: options.header.as_deref().map(read_document).transpose()?,
    };
    let remedies = [
        (ErrorCode::Unreadable, "get one with `bowline chain proof CONTRACT KEY`"),
        (
            ErrorCode::Incomplete,
            "pass a trusted root with --root, or with --header the output of `bowline chain block HEIGHT --output json`",
        ),
    ];
    let state =
        state::verify(&text, &pins).map_err(|error| verification_failure(error, &options.file, &remedies))?;
    let mut policy = Policy::default();
    policy.strict = options.strict;
    let report = state.report(&policy)?;
    options
        .unpinned
        .outcome(&report, &policy, "--sequencer")
        .print(context, || print(&state, report::conclusion(&report)))
}

fn print(
    VerifiedState { proof, root, header, unproven, .. }: &VerifiedState,
    conclusion: &str,
) -> Result<(), CommandError> {
    let mut fields = vec![
        ("entry", describe_key(&proof.key)),
        (
            "value",
            proof.value.as_deref().map_or_else(|| "none: the key does not exist".to_owned(), text_or_hex),
        ),
        ("state root", root.to_string()),
    ];
    if let Some(header) = header {
        fields.push((
            "block",
            format!("{} of {}, signed by {}", header.height, header.chain, header.sequencer),
        ));
    }
    if !unproven.is_empty() {
        fields.push(("not proven", unproven.join(", ")));
    }
    output::fields(fields)?;
    output::line(&format!("the proof is {conclusion}"))
}

#[cfg(test)]
mod tests {
    use bowline_chain::keys;

    use super::*;

    #[test]
    fn state_keys_are_described_in_readable_form() {
        let contract = "acc://counter.acme".parse().unwrap();
        assert_eq!(describe_key(&keys::storage(&contract, b"count")), "count of acc://counter.acme");
        let account = Account([0xab; 32]);
        assert_eq!(describe_key(&keys::account(&account)), format!("account {account}"));
        assert_eq!(describe_key(b"s\x00"), "7300");
    }
}
