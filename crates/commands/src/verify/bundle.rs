//! `bowline verify bundle FILE`: checks a story offline and prints it.
//!
//! The verification rules are implemented in `bowline-verify`.

use std::path::PathBuf;

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_verify::bundle::{self, VerifiedBundle};
use bowline_verify::{ErrorCode, Report, Verdict};
use bowline_ves::AgentPublicKey;
use clap::Args;

use super::local_key::LocalSequencerKeys;
use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use super::report::{self, UnpinnedArgs, VerificationRequirementArgs};

const UNTRUSTED_KEY_HINT: &str = "compare your key with the one that the sequencer publishes, over another channel; after a rotation, --successions must lead from yours to the new one";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The bundle, or - for standard input
    file: PathBuf,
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
    let text = super::read_document(&options.file)?;
    let mut policy =
        options.requirements.policy(trusted_keys(&options.sequencer_key, options.successions.as_deref())?);
    let verified = LocalSequencerKeys::find(context, &policy).verify(&mut policy, |policy| {
        let bundle = bundle::verify(&text, &policy.sequencer_keys)?;
        let report = bundle.report(policy)?;
        Ok((bundle, report))
    });
    let (bundle, report) = verified.map_err(|error| {
        let is_only_untrusted =
            bundle::verify(&text, &policy.sequencer_keys).is_err() && bundle::verify(&text, &[]).is_ok();
        let remedy = if is_only_untrusted {
            (ErrorCode::Invalid, UNTRUSTED_KEY_HINT)
        } else {
            (ErrorCode::Unreadable, "get one with `bowline prove ID --out FILE`")
        };
        super::verification_failure(error, &options.file, &[remedy])
    })?;
    options.unpinned.outcome(&report, &policy, "--sequencer-key").print(context, || print(&bundle, &report))
}

fn print(bundle: &VerifiedBundle, report: &Report) -> Result<(), CommandError> {
    let VerifiedBundle { manifest, sequencer_key, steps, approvals, .. } = bundle;
    let is_key_given = report.verdict == Verdict::Verified;
    for (position, (step, listed)) in steps.iter().zip(&manifest.steps).enumerate() {
        let cause = listed.cause.filter(|cause| cause + 1 != position);
        let cause = cause.map(|cause| format!(" (caused by step {})", cause + 1)).unwrap_or_default();
        output::line(&format!(
            "{:>2}. {}  {}{cause}",
            position + 1,
            step.at,
            output::sanitize(&step.summary, usize::MAX)
        ))?;
        if let Some(erasure) = &step.erasure {
            output::line(&format!("    {}", super::describe_erasure(erasure)))?;
        }
    }
    for request in approvals.iter().map(|approval| &approval.instance) {
        let line =
            format!("the request `{}` is {} with the data {}", request.title, request.status(), request.data);
        output::line(&output::sanitize(&line, usize::MAX))?;
    }
    for call in bundle.calls() {
        output::line(&output::sanitize(&call.sentence(), usize::MAX))?;
        if !call.decisions.is_empty() {
            output::line(&format!("    {}", output::sanitize(&call.decisions_text(), usize::MAX)))?;
        }
    }
    output::fields([
        ("organization", manifest.tenant_id.to_string()),
        ("made at", manifest.created_at.to_string()),
        (
            "sequencer's key",
            format!("{sequencer_key} ({})", if is_key_given { "pinned" } else { "from the file" }),
        ),
        (
            "anchors",
            match manifest.anchors.len() {
                0 => "none in the file".to_owned(),
                count => {
                    format!("claimed for {count} of {} commitments, not checked", manifest.commitments.len())
                }
            },
        ),
    ])?;
    report::print_unproven(report)?;
    output::line(&format!("the bundle is {}", report::conclusion(report)))
}
