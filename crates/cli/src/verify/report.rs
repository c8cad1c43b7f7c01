//! The options and output that all offline verifications share.
//!
//! The verdict, warnings and unproven claims come from `bowline-verify`. This file only prints them.

use bowline_types::TenantId;
use bowline_verify::{Policy, Report, Verdict, WitnessPolicy};
use bowline_ves::AgentPublicKey;
use clap::Args;
use serde_json::{Value, json};

use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// Requirements beyond an intact file.
#[derive(Debug, Args)]
pub(crate) struct Requirements {
    /// Fail if nothing is pinned, or if the report has a warning
    #[arg(long)]
    strict: bool,
    /// Fail unless the file belongs to this organization (tenant)
    #[arg(long, value_name = "ID")]
    organization: Option<TenantId>,
    /// Fail unless one of these passkeys signed each decision of an approval proof or bundle; may be repeated
    #[arg(long, value_name = "FINGERPRINT", value_parser = bowline_ves::Hash::parse_hex)]
    passkey: Vec<bowline_ves::Hash>,
    /// Fail unless the file has a checkpoint of this policy's log, with its quorum of witnesses
    #[arg(long, value_name = "FILE", value_parser = read_witness_policy)]
    policy: Option<WitnessPolicy>,
}

fn read_witness_policy(path: &str) -> Result<WitnessPolicy, String> {
    let text = bowline_files::read_text(path.as_ref()).map_err(|error| error.to_string())?;
    text.parse().map_err(|error: bowline_tlog::Error| error.to_string())
}

impl Requirements {
    pub(crate) fn policy(&self, sequencer_keys: Vec<AgentPublicKey>) -> Policy {
        let mut policy = Policy::default();
        (policy.sequencer_keys, policy.strict, policy.tenant_id) =
            (sequencer_keys, self.strict, self.organization);
        policy.passkeys.clone_from(&self.passkey);
        policy.witness_policy.clone_from(&self.policy);
        policy
    }
}

/// Prints a report as JSON, or else calls `text`. `pin` is the option that a file without a trusted key or root needs.
pub(crate) fn print(
    context: &Context,
    report: &Report,
    pin: &str,
    text: impl FnOnce() -> Result<(), Failure>,
) -> Outcome {
    print_caveats(context, report, pin)?;
    match context.is_json() {
        true => output::line(&to_json(report).to_string())?,
        false => print_checkpoint(report).and_then(|()| text())?,
    }
    Ok(Exit::Done)
}

/// These come first, and on standard output, so that a saved report has them.
pub(crate) fn print_caveats(context: &Context, report: &Report, pin: &str) -> Result<(), Failure> {
    if report.verdict == Verdict::Unpinned && !context.is_json() {
        output::line(&format!(
            "NOT PINNED: anyone could have made this file; pass a value that you trust with {pin}"
        ))?;
    }
    for warning in &report.warnings {
        let warning = format!("warning: {}", output::shown(warning, usize::MAX));
        match context.is_json() {
            true => output::talk(&warning),
            false => output::line(&warning)?,
        }
    }
    Ok(())
}

fn print_checkpoint(report: &Report) -> Result<(), Failure> {
    let Some(checkpoint) = report.details.get("checkpoint") else { return Ok(()) };
    let names: Vec<_> = checkpoint["witnesses"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|witness| witness["name"].as_str())
        .collect();
    let cosigned = match names.is_empty() {
        true => "no witness was checked (see --policy)".to_owned(),
        false => format!("cosigned by {}", names.join(", ")),
    };
    let origin = checkpoint["origin"].as_str().unwrap_or_default();
    output::line(&output::shown(
        &format!("in the log {origin} at size {}; {cosigned}", checkpoint["size"]),
        usize::MAX,
    ))
}

pub(crate) fn print_unproven(report: &Report) -> Result<(), Failure> {
    output::line("not proven:")?;
    report.unproven.iter().try_for_each(|claim| output::line(&format!("  {claim}")))
}

pub(crate) fn to_json(report: &Report) -> Value {
    let mut json = report.details.clone();
    json["verdict"] = json!(report.verdict);
    json["tenant_id"] = json!(report.tenant_id);
    json["keys"] = json!(report.keys);
    json["warnings"] = json!(report.warnings);
    json["unproven_claims"] = json!(report.unproven);
    json
}
