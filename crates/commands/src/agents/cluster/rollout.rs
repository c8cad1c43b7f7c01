//! `cluster upgrade` and `cluster rolling-restart`.
//!
//! The cluster executes the plan. These commands only start and monitor it, and tolerate a restart of the
//! node that they are connected to.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bowline_coordinator::releases::{parse_version, publish};
use bowline_coordinator::responses::{
    ClusterStatusReport, NodeClusterStatus, RolloutPlan, RolloutPlanKind, RolloutPlanPhase, RolloutStepState,
};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::create_file;
use bowline_terminal::output;
use bowline_terminal::response::{ApiResponseEnvelope, VerbatimJson};
use bowline_ves::SecretKey;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{CommandSession, POLL_INTERVAL, join_names, print_response, require_cluster};
use crate::agents::api::post;
use crate::agents::units::{format_cell, format_duration, parse_duration};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, disable_version_flag = true)]
pub struct UpgradeOptions {
    #[command(subcommand)]
    command: Option<Command>,
    /// The same as `start --version`; without it, the same as `status`
    #[arg(long = "version", value_name = "VERSION", value_parser = parse_version)]
    release: Option<String>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// Download and check a release on every node, then roll it out in the background
    Start {
        /// A release in cluster.upgrade.source, such as v1.2.0
        #[arg(long = "version", value_name = "VERSION", value_parser = parse_version)]
        release: String,
        /// How long the first node must stay healthy
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
        canary_duration: Duration,
        /// Wait until all nodes are upgraded
        #[arg(long)]
        wait: bool,
    },
    /// Show the progress of the latest upgrade, rollback or rolling restart
    Status,
    /// Return the upgraded nodes to their previous version, or cancel a rolling restart
    Rollback {
        /// Do not wait for completion
        #[arg(long)]
        detach: bool,
    },
    /// Copy a binary into a release folder and sign it; needs no node
    Sign(SignOptions),
}

#[derive(Debug, Args)]
struct SignOptions {
    /// The bowline binary
    binary: PathBuf,
    /// The release's version
    #[arg(long = "version", value_name = "VERSION", value_parser = parse_version)]
    release: String,
    /// The signing key, 64 hex digits; it is created if the file does not exist
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The release folder
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// The binary's processor architecture [default: this machine's]
    #[arg(long, value_parser = ["x86_64", "aarch64"])]
    arch: Option<String>,
}

pub(super) async fn upgrade(session: &CommandSession<'_>, options: UpgradeOptions) -> CommandResult {
    let (request, wait) = match (options.command, options.release) {
        (Some(Command::Start { release, canary_duration, wait }), _) => {
            (json!({ "version": release, "canary_secs": canary_duration.as_secs() }), wait)
        }
        (None, Some(release)) => (json!({ "version": release }), false),
        (Some(Command::Status), _) | (None, None) => return show(session, &require_cluster(session).await?),
        (Some(Command::Rollback { detach }), _) => {
            return execute(session, &["cluster", "upgrade", "rollback"], json!({}), !detach).await;
        }
        (Some(Command::Sign(options)), _) => return sign(session, &options),
    };
    execute(session, &["cluster", "upgrade"], request, wait).await
}

pub(super) async fn restart(
    session: &CommandSession<'_>,
    reason: Option<String>,
    detach: bool,
) -> CommandResult {
    execute(session, &["cluster", "rolling-restart"], json!({ "reason": reason }), !detach).await
}

/// Starts a plan and monitors it until its downloads finish or, with `wait`, until it ends.
async fn execute(session: &CommandSession<'_>, path: &[&str], request: Value, wait: bool) -> CommandResult {
    require_cluster(session).await?;
    let mut status = session
        .api
        .request_json::<ApiResponseEnvelope<VerbatimJson<ClusterStatusReport>>>(post(path, &request)?)
        .await?
        .data;
    let outcome = |plan: &RolloutPlan| (plan.kind, plan.problem.clone());
    let step_secs_max = status.plan.as_ref().map_or(0, |plan| plan.step_secs_max);
    let started = status.plan.as_ref().map(outcome);
    let mut responded = Instant::now();
    let mut last_printed = String::new();
    while let Some(plan) = &status.plan
        && (plan.phase == RolloutPlanPhase::Preparing || (wait && plan.is_active()))
    {
        if let Some(current) = current_activity(plan).filter(|current| *current != last_printed) {
            output::print_message(&current);
            last_printed = current;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match require_cluster(session).await {
            // A node that has just restarted may still show an earlier state.
            Ok(current) if current.standing == NodeClusterStatus::Majority => {
                (status, responded) = (current, Instant::now())
            }
            _ if responded.elapsed().as_secs() < step_secs_max => {}
            _ => {
                return Err(CommandError::new(CommandExitCode::Unreachable, "this node has not returned")
                    .with_hint("run `cluster upgrade status` on another node"));
            }
        }
    }
    show(session, &status)?;
    let has_failed = status.plan.as_ref().map(outcome) != started;
    Ok(if has_failed { CommandExitCode::No } else { CommandExitCode::Done })
}

fn current_activity(plan: &RolloutPlan) -> Option<String> {
    if !plan.waiting_for.is_empty() {
        return Some(format!("waiting for {} to become healthy", join_names(&plan.waiting_for)));
    }
    let step = plan.steps.iter().find(|step| step.state == RolloutStepState::Restarting)?;
    Some(format!("restarting {}", format_cell(&step.node)))
}

fn show(session: &CommandSession<'_>, status: &VerbatimJson<ClusterStatusReport>) -> CommandResult {
    print_response(session, &status.document["plan"], describe(status))
}

fn describe(status: &ClusterStatusReport) -> Vec<String> {
    let Some(plan) = &status.plan else {
        return vec!["PHASE: Idle (`cluster upgrade start --version VERSION` starts an upgrade)".to_owned()];
    };
    let (rolling, completed, verb) = match plan.kind {
        RolloutPlanKind::Upgrade => ("Rolling upgrade", "Completed", "upgraded"),
        RolloutPlanKind::Rollback => ("Rolling back", "Rolled back", "rolled back"),
        RolloutPlanKind::Restart => ("Rolling restart", "Completed", "restarted"),
    };
    let title = match plan.phase {
        RolloutPlanPhase::Rolling => rolling,
        RolloutPlanPhase::Completed => completed,
        other => &super::capitalized(&format_cell(&other)),
    };
    let steps = &plan.steps;
    let done = steps.iter().filter(|step| step.state == RolloutStepState::Done).count();
    let mut lines = vec![format!("PHASE: {title}"), format!("PROGRESS: {done}/{} nodes {verb}", steps.len())];
    let (canary, healthy_secs) = canary_state(status, plan);
    if plan.kind == RolloutPlanKind::Upgrade && plan.is_active() {
        lines.push(format!("CANARY: {canary}"));
    }
    if plan.is_active() {
        let observation = if plan.phase == RolloutPlanPhase::Rolling {
            0
        } else {
            plan.canary_secs.saturating_sub(healthy_secs)
        };
        let secs = observation + (steps.len() - done) as u64 * plan.step_secs;
        lines.push(format!(
            "ETA: {}",
            if secs < 7_200 {
                output::pluralize(secs.div_ceil(60), "minute", "minutes")
            } else {
                format_duration(secs)
            }
        ));
        lines.extend(current_activity(plan).map(|activity| format!("NOW: {activity}")));
    }
    if plan.kind == RolloutPlanKind::Upgrade {
        lines.push(format!("VERSION: {}", format_cell(&plan.subject)));
    }
    lines.extend(plan.problem.as_ref().map(|problem| format!("PROBLEM: {problem}")));
    lines
}

/// The canary's state, and the seconds since its upgrade.
fn canary_state(status: &ClusterStatusReport, plan: &RolloutPlan) -> (String, u64) {
    let is_canary = |node: &str| plan.canary.as_deref() == Some(node);
    let Some(step) = plan
        .steps
        .iter()
        .find(|step| is_canary(&step.node))
        .filter(|step| step.state == RolloutStepState::Done)
    else {
        return ("Pending".to_owned(), 0);
    };
    let secs = u64::try_from(status.time.micros() - step.since.micros()).unwrap_or(0) / 1_000_000;
    let is_healthy =
        status.members.iter().find(|member| is_canary(&member.node)).is_some_and(super::is_active);
    (if is_healthy { format!("Healthy for {}", format_duration(secs)) } else { "Unhealthy".to_owned() }, secs)
}

fn sign(session: &CommandSession<'_>, options: &SignOptions) -> CommandResult {
    let unusable =
        |error: &dyn std::fmt::Display| CommandError::usage(format!("{}: {error}", options.key.display()));
    if !options.key.exists() {
        let key = SecretKey::random().map_err(|error| unusable(&error))?;
        create_file(&options.key, hex::encode(key.seed()).as_bytes())?;
        output::print_message(&format!(
            "created the signing key {}; keep it off the nodes",
            options.key.display()
        ));
    }
    let seed = bowline_files::read_text(&options.key).map_err(|error| unusable(&error))?;
    let key = SecretKey::parse_hex(seed.trim()).map_err(|error| unusable(&error))?;
    let arch = options.arch.as_deref().unwrap_or(std::env::consts::ARCH);
    let file = publish(&options.into, &options.binary, &options.release, arch, &key)
        .map_err(|error| CommandError::usage(error.to_string()))?;
    let source = std::path::absolute(&options.into).unwrap_or_else(|_| options.into.clone());
    output::print_message(&format!("signed {}; every node needs these settings:", file.display()));
    let settings = format!("cluster:\n  upgrade:\n    source: {source:?}\n    keys: [\"{}\"]", key.public());
    print_response(
        session,
        &json!({ "file": file, "source": source, "public_key": key.public() }),
        vec![settings],
    )
}
