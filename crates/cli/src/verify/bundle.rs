//! `bowline verify bundle FILE`: checks a story offline and prints it.
//!
//! In addition to the checks of every step, approvals are replayed under their workflow's rules and transaction receipts are
//! checked against their blocks. A build that lacks one of those subsystems rejects a bundle that needs it.

use std::path::PathBuf;

use bowline_causation::names;
use bowline_stories::{BundleError, UNPROVEN, VerifiedBundle, VerifiedStep};
use bowline_ves::AgentPublicKey;
use clap::Args;
use serde_json::json;

use super::pins::{SUCCESSIONS_HELP, trusted_keys};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

const ROTATION_HINT: &str = "if the key was rotated, add --successions";

/// `bowline verify bundle`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The bundle, or - for standard input
    file: PathBuf,
    /// The sequencer's public key, from a source that you trust; may be repeated
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    #[arg(long, value_name = "FILE", requires = "sequencer_key", help = SUCCESSIONS_HELP)]
    successions: Option<PathBuf>,
}

pub(super) fn run(context: &Context, options: Options) -> Outcome {
    let text = super::read_document(&options.file)?;
    let trusted = trusted_keys(&options.sequencer_key, options.successions.as_deref())?;
    let VerifiedBundle { manifest, sequencer_key, steps } =
        check(&text, trusted.first().filter(|_| trusted.len() == 1))?;
    if trusted.len() > 1 && !trusted.contains(&sequencer_key) {
        return Err(Failure::no("the manifest is invalid: it was not signed with a trusted sequencer key")
            .next(ROTATION_HINT));
    }
    let (steps, is_key_given) = (steps.iter().zip(&manifest.steps), !trusted.is_empty());
    if context.is_json() {
        let steps = steps.map(|(step, listed)| json!({
            "event_id": listed.event_id, "event_type": step.envelope.event_type, "at": step.at, "summary": step.summary,
            "cause": listed.cause, "public_key": listed.public_key, "erasure": step.erasure,
        }));
        let report = json!({
            "valid": true, "tenant_id": manifest.tenant_id, "subject": manifest.subject, "steps": steps.collect::<Vec<_>>(),
            "anchors": manifest.anchors, "sequencer_key": sequencer_key, "sequencer_key_given": is_key_given, "unproven": UNPROVEN,
        });
        return output::line(&report.to_string()).map(|()| Exit::Done);
    }
    for (position, (step, listed)) in steps.enumerate() {
        let cause = listed.cause.filter(|cause| cause + 1 != position);
        let cause = cause.map(|cause| format!(" (caused by step {})", cause + 1)).unwrap_or_default();
        output::line(&format!(
            "{:>2}. {}  {}{cause}",
            position + 1,
            step.at,
            output::shown(&step.summary, usize::MAX)
        ))?;
        if let Some(erasure) = &step.erasure {
            output::line(&format!("    {}", super::describe_erasure(erasure)))?;
        }
    }
    output::fields([
        ("organization", manifest.tenant_id.to_string()),
        ("made at", manifest.created_at.to_string()),
        (
            "sequencer's key",
            format!("{sequencer_key} ({})", if is_key_given { "given by you" } else { "from the file" }),
        ),
        ("anchored", format!("{} of {} commitments", manifest.anchors.len(), manifest.commitments.len())),
        ("not proven", UNPROVEN.to_owned()),
    ])?;
    output::line("the bundle is valid")?;
    if !is_key_given {
        output::talk(
            "note: anyone can make a bundle with their own key; pass the one that you trust with --sequencer-key",
        );
    }
    Ok(Exit::Done)
}

pub(crate) fn check(text: &str, trusted: Option<&AgentPublicKey>) -> Result<VerifiedBundle, Failure> {
    let bundle = bowline_stories::verify(text, trusted).map_err(|error| match error {
        BundleError::Unreadable(_) => {
            Failure::usage(error.to_string()).next("get one with `bowline prove ID --out FILE`")
        }
        BundleError::NewerFormat(newer) => newer.into(),
        _ if error.to_string().contains("sequencer key") => {
            Failure::no(error.to_string()).next(ROTATION_HINT)
        }
        _ => Failure::no(error.to_string()),
    })?;
    for (position, step) in bundle.steps.iter().enumerate() {
        let VerifiedStep { envelope, .. } = step;
        let result =
            match (envelope.stream.store_id, envelope.entity_type.as_str(), envelope.event_type.as_str()) {
                (names::JOURNAL_STORE, ..) if step.erasure.is_some() => Ok(()),
                (names::APPROVALS_STORE, names::APPROVAL_OUTCOME, _)
                | (names::APPROVALS_STORE, _, "approval.started") => check_approval(&bundle, position),
                (names::JOURNAL_STORE, _, names::CONTRACT_CALLED | names::CONTRACT_FAILED) => {
                    check_call(step)
                }
                _ => Ok(()),
            };
        result.map_err(|problem| Failure::no(bundle.manifest.step_error(position, problem).to_string()))?;
    }
    Ok(bundle)
}

/// Replays all steps of a request that starts here, or those before an outcome, which must follow from them.
#[cfg(feature = "approvals")]
fn check_approval(bundle: &VerifiedBundle, position: usize) -> Result<(), String> {
    use bowline_approvals::proof::{Proof, ProvenEvent, Trusted, verify};

    let subject = &bundle.steps[position].envelope;
    let decision =
        bundle.manifest.steps[position].cause.filter(|_| subject.entity_type == names::APPROVAL_OUTCOME);
    let steps = bundle.steps.iter().take(decision.map_or(usize::MAX, |decision| decision + 1)).filter(
        |VerifiedStep { envelope, .. }| {
            (envelope.stream, envelope.entity_type.as_str(), &envelope.entity_id)
                == (subject.stream, names::APPROVAL, &subject.entity_id)
        },
    );
    let events = steps.map(|step| {
        let bowline_stories::ProvenEvent { event, batch_id, leaf_index, path } = step.proven.clone();
        ProvenEvent { event, batch_id, leaf_index, path }
    });
    let proof = Proof {
        format: "bowline-approval-proof/2".to_owned(),
        approval_id: subject.entity_id.parse().map_err(|_| "its approval's ID is invalid")?,
        events: events.collect(),
        commitments: bundle.manifest.commitments.clone(),
        anchors: Vec::new(),
        sequencer_keys: bundle.manifest.sequencer_keys.clone(),
    };
    let text = serde_json::to_string(&proof).map_err(|error| error.to_string())?;
    let instance = verify(&text, &Trusted::default()).map_err(|flaw| flaw.to_string())?.instance;
    let is_approved = instance.outcome().map(|outcome| outcome == bowline_approvals::Outcome::Approved);
    match decision.is_none() || is_approved == Some(subject.event_type == "approval.approved") {
        true => Ok(()),
        false => Err(format!("the signed decisions give the status {}", instance.status())),
    }
}

#[cfg(not(feature = "approvals"))]
fn check_approval(_: &VerifiedBundle, _: usize) -> Result<(), String> {
    Err("this build cannot check approvals".to_owned())
}

#[cfg(feature = "chain")]
fn check_call(step: &VerifiedStep) -> Result<(), String> {
    bowline_chain::verify_call(step.envelope.payload.text()).map(drop)
}

#[cfg(not(feature = "chain"))]
fn check_call(_: &VerifiedStep) -> Result<(), String> {
    Err("this build cannot check transaction receipts".to_owned())
}
