//! `bowline verify files FILE…`: verifies files of any kind, compares them with each other, and gives one
//! verdict.
//!
//! The verification rules are implemented in `bowline-verify`.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_verify::{Verdict, Verifier};
use bowline_ves::AgentPublicKey;
use clap::Args;

use super::local_key::LocalSequencerKeys;
use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use super::report::{self, UnpinnedArgs, VerificationRequirementArgs};

const CHUNK_BYTES: usize = 1 << 20;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Exports, bundles, approval proofs, events, receipts and restore records
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The sequencer's public key, from a source that you trust; may be repeated
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    #[arg(long, value_name = "FILE", requires = "sequencer_key", help = SUCCESSIONS_HELP)]
    successions: Option<PathBuf>,
    #[command(flatten)]
    requirements: VerificationRequirementArgs,
    #[command(flatten)]
    unpinned: UnpinnedArgs,
}

pub(super) fn run(context: &CommandContext, options: Options) -> CommandResult {
    let mut policy =
        options.requirements.policy(trusted_keys(&options.sequencer_key, options.successions.as_deref())?);
    policy.no_successions = true;
    let local_keys = LocalSequencerKeys::find(context, &policy);
    let inputs: Vec<_> = options.files.iter().map(|path| local_keys.input(path)).collect::<Result<_, _>>()?;
    let mut rejected = None;
    let mut unreadable = Ok(());
    let verified = local_keys.verify(&mut policy, |policy| {
        let mut verifier = Verifier::new(policy.clone());
        unreadable = options.files.iter().zip(&inputs).try_for_each(|(name, input)| {
            verifier.open(&name.display().to_string());
            feed(&mut verifier, &input.path)
                .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", name.display())))
        });
        let report = verifier.finish();
        match report.error.clone() {
            None => Ok(((), report)),
            Some(error) => {
                rejected = Some(report);
                Err(error)
            }
        }
    });
    unreadable?;
    let report = verified.map(|((), report)| report).or_else(|error| rejected.ok_or(error))?;
    if context.is_json() {
        output::line(&serde_json::json!(report).to_string())?;
    }
    if let Some(mut error) = report.error {
        if let Some(file) = &error.file {
            error.message = format!("{file}: {}", error.message);
        }
        return Err(error.into());
    }
    let outcome = options.unpinned.outcome(&report, &policy, "--sequencer-key");
    outcome.print_caveats(context)?;
    if !context.is_json() {
        for finding in &report.findings {
            let separator = if finding.detail.is_empty() { "" } else { ": " };
            output::line(&format!("{}{separator}{}", finding.text, finding.detail))?;
        }
        report::print_unproven(&report)?;
        let conclusion = if report.verdict == Verdict::Unpinned { "consistent" } else { "valid" };
        output::line(&format!("the files are {conclusion}, and no conflict between them was found"))?;
    }
    outcome.finish()
}

fn feed(verifier: &mut Verifier, path: &Path) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = file.read(&mut chunk)?;
        if length == 0 || !verifier.push(&chunk[..length]) {
            return Ok(());
        }
    }
}
