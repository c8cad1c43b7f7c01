//! The options and output that all offline verifications share.
//!
//! The verdict, warnings and unproven claims come from `bowline-verify`. This file only prints them.

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::{AgentId, TenantId};
use bowline_verify::{AgentKey, PasskeyOwner, Policy, Report, Verdict, WitnessPolicy};
use bowline_ves::{AgentPublicKey, Hash};
use clap::Args;
use serde_json::{Value, json};

use super::pins::PinnedSequencerKeys;

// Requirements beyond an intact file.
#[derive(Debug, Args)]
pub(crate) struct VerificationRequirementArgs {
    /// Fail if the report has a warning, proves nothing, or has no event of a pinned author
    #[arg(long)]
    strict: bool,
    /// Fail unless the file belongs to this organization (tenant)
    #[arg(long, value_name = "ID")]
    organization: Option<TenantId>,
    /// Fail unless every event of this author is signed with a key that is given for them; may be repeated
    #[arg(long, value_name = "AGENT:KEYID:HEX", value_parser = parse_agent_key)]
    agent_key: Vec<AgentKey>,
    /// Fail unless one of these passkeys signed each decision; NAME pins it for that person (name or ID); may be repeated
    #[arg(long, value_name = "[NAME=]FINGERPRINT", value_parser = parse_passkey)]
    passkey: Vec<PasskeyPin>,
    /// Fail unless the file proves each call's rule, request and any approval that the rule needs
    #[arg(long)]
    proven_calls: bool,
    /// Fail unless the file has a checkpoint of this policy's log, with its quorum of witnesses
    #[arg(long, value_name = "FILE", value_parser = read_witness_policy)]
    policy: Option<WitnessPolicy>,
}

// Whether a file that no trusted key covers is accepted.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct UnpinnedArgs {
    /// Exit with 0 if the file is consistent, although no trusted key or root covers it
    #[arg(long, conflicts_with = "strict")]
    unpinned: bool,
}

/// Decides whether the report of an intact file is a success.
pub(crate) struct ReportOutcome<'r> {
    pub(crate) report: &'r Report,
    /// The option to suggest if no key or root was pinned.
    pin: &'static str,
    failure: Option<CommandError>,
}

impl UnpinnedArgs {
    pub(crate) fn outcome<'r>(
        self,
        report: &'r Report,
        policy: &Policy,
        pin: &'static str,
    ) -> ReportOutcome<'r> {
        let failure = if report.verdict == Verdict::Unpinned && !self.unpinned {
            let failure =
                CommandError::negative_result("not verified: no key or root that you trust covers the file");
            Some(failure.with_hint(format!(
                "pass a value that you trust with {pin}, or check only its consistency with --unpinned"
            )))
        } else {
            policy.agent_keys.iter().find(|key| policy.strict && !has_signed(report, key.agent_id)).map(
                |key| {
                    CommandError::negative_result(format!(
                        "the pinned author {} has no event in the file",
                        key.agent_id
                    ))
                    .with_hint("check the ID in --agent-key")
                },
            )
        };
        ReportOutcome { report, pin, failure }
    }
}

fn has_signed(report: &Report, author: AgentId) -> bool {
    let prefix = format!("{author}:");
    report.pins.iter().any(|pin| pin.matched && pin.value.starts_with(&prefix))
}

/// A value of `--passkey`.
#[derive(Debug, Clone)]
struct PasskeyPin {
    name: Option<String>,
    fingerprint: Hash,
}

fn parse_agent_key(text: &str) -> Result<AgentKey, String> {
    let mut parts = text.splitn(3, ':');
    let (Some(agent), Some(key_id), Some(key)) = (parts.next(), parts.next(), parts.next()) else {
        return Err("expected AGENT:KEYID:HEX".to_owned());
    };
    let agent = agent.parse::<AgentId>().map_err(|error| error.to_string())?;
    let key_id = key_id.parse().map_err(|_| format!("`{key_id}` is not a key id"))?;
    let key = AgentPublicKey::parse_hex(key).map_err(|error| error.to_string())?;
    Ok(AgentKey::new(agent, key_id, key))
}

fn parse_passkey(text: &str) -> Result<PasskeyPin, String> {
    // A name can contain `=`, and a fingerprint cannot.
    let (name, fingerprint) = match text.rsplit_once('=') {
        Some(("", _)) => return Err("expected a name before `=`".to_owned()),
        Some((name, fingerprint)) => (Some(name.to_owned()), fingerprint),
        None => (None, text),
    };
    let fingerprint = Hash::parse_hex(fingerprint).map_err(|error| error.to_string())?;
    Ok(PasskeyPin { name, fingerprint })
}

fn read_witness_policy(path: &str) -> Result<WitnessPolicy, String> {
    let text = bowline_files::read_text(path.as_ref()).map_err(|error| error.to_string())?;
    text.parse().map_err(|error: bowline_tlog::Error| error.to_string())
}

impl VerificationRequirementArgs {
    pub(crate) fn policy(&self, sequencer_keys: impl Into<PinnedSequencerKeys>) -> Policy {
        let mut policy = Policy::default();
        sequencer_keys.into().add_to(&mut policy);
        policy.strict = self.strict;
        policy.tenant_id = self.organization;
        policy.proven_calls = self.proven_calls;
        policy.agent_keys.clone_from(&self.agent_key);
        for pin in &self.passkey {
            match &pin.name {
                Some(name) => policy.passkey_owners.push(PasskeyOwner::new(name, pin.fingerprint)),
                None => policy.passkeys.push(pin.fingerprint),
            }
        }
        policy.witness_policy.clone_from(&self.policy);
        policy
    }
}

impl ReportOutcome<'_> {
    /// Prints the report as JSON, or else calls `text`.
    pub(crate) fn print(
        self,
        context: &CommandContext,
        text: impl FnOnce() -> Result<(), CommandError>,
    ) -> CommandResult {
        self.print_caveats(context)?;
        match context.is_json() {
            true => output::line(&self.to_json().to_string())?,
            false => print_checkpoint(self.report).and_then(|()| text())?,
        }
        self.finish()
    }

    /// Prints the caveats. In text output they come first and go to standard output, so that a saved report
    /// includes them.
    pub(crate) fn print_caveats(&self, context: &CommandContext) -> Result<(), CommandError> {
        if context.is_json() {
            warnings(self.report).for_each(|warning| output::print_message(&warning));
            return Ok(());
        }
        self.caveats().iter().try_for_each(|line| output::line(line))
    }

    pub(crate) fn caveats(&self) -> Vec<String> {
        caveats(self.report, self.pin)
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut json = to_json(self.report);
        if self.failure.is_some() {
            json["valid"] = false.into();
        }
        json
    }

    /// The command's result.
    pub(crate) fn finish(self) -> CommandResult {
        self.failure.map_or(Ok(CommandExitCode::Done), Err)
    }
}

/// The last words about a file, such as `valid`.
pub(crate) fn conclusion(report: &Report) -> &'static str {
    if report.verdict == Verdict::Unpinned { "consistent, but anyone could have made it" } else { "valid" }
}

/// Returns lines that say whether anything is pinned, list the warnings, and state what each pin proved.
fn caveats(report: &Report, pin: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if report.verdict == Verdict::Unpinned {
        lines.push(format!(
            "NOT PINNED: anyone could have made this file; pass a value that you trust with {pin}"
        ));
    }
    lines.extend(warnings(report));
    for pin in &report.pins {
        let label = if pin.matched { "pin" } else { "UNUSED PIN" };
        lines.push(format!("{label}: {}", output::sanitize(&pin.text, usize::MAX)));
    }
    lines
}

fn warnings(report: &Report) -> impl Iterator<Item = String> {
    report.warnings.iter().map(|warning| format!("warning: {}", output::sanitize(warning, usize::MAX)))
}

fn print_checkpoint(report: &Report) -> Result<(), CommandError> {
    let Some(checkpoint) = report.details.get("checkpoint") else { return Ok(()) };
    let names: Vec<_> = checkpoint["witnesses"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|witness| witness["name"].as_str())
        .collect();
    let cosigned = match names.is_empty() {
        true => "no witness was checked (see --policy)".to_owned(),
        false => format!(
            "cosigned by {}, last at {}",
            names.join(", "),
            checkpoint["witnessed_at"].as_str().unwrap_or("-")
        ),
    };
    let origin = checkpoint["origin"].as_str().unwrap_or_default();
    output::line(&output::sanitize(
        &format!("in the log {origin} at size {}; {cosigned}", checkpoint["size"]),
        usize::MAX,
    ))
}

pub(crate) fn print_unproven(report: &Report) -> Result<(), CommandError> {
    output::line("not proven:")?;
    report.unproven.iter().try_for_each(|claim| output::line(&format!("  {claim}")))
}

fn to_json(report: &Report) -> Value {
    let mut json = report.details.clone();
    json["verdict"] = json!(report.verdict);
    json["tenant_id"] = json!(report.tenant_id);
    json["keys"] = json!(report.keys);
    json["pins"] = json!(report.pins);
    json["warnings"] = json!(report.warnings);
    json["unproven_claims"] = json!(report.unproven);
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_key_pin_requires_agent_id_key_id_and_public_key() {
        let agent = "64527dd3-a654-4410-9327-e58a1492ce77";
        let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        let AgentKey { agent_id: id, key_id, public_key: parsed, .. } =
            parse_agent_key(&format!("{agent}:3:0x{key}")).unwrap();
        assert_eq!((id.to_string().as_str(), key_id, parsed.to_string().as_str()), (agent, 3, key));
        assert_eq!(parse_agent_key(agent).unwrap_err(), "expected AGENT:KEYID:HEX");
        assert!(parse_agent_key(&format!("{agent}:x:{key}")).unwrap_err().contains("key id"));
    }

    #[test]
    fn a_passkey_pin_may_name_a_person() {
        let fingerprint = "ab".repeat(32);
        let name_of = |text: String| parse_passkey(&text).map(|pin| pin.name);
        assert_eq!(name_of(fingerprint.clone()), Ok(None));
        assert_eq!(name_of(format!("A=B Ltd={fingerprint}")), Ok(Some("A=B Ltd".to_owned())));
        assert!(name_of(format!("={fingerprint}")).is_err());
        assert!(name_of("Alice=".to_owned()).is_err());
    }
}
