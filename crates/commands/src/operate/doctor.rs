//! `bowline doctor`: runs every check of the operator runbook against a running node and its database. Each
//! finding comes with its supporting metrics and the command that fixes it.
//!
//! The command gathers the facts about the event log, each subsystem gathers its own, and the checks decide
//! which values indicate a problem. Nothing is changed, and the database is opened read-only. `skipped` marks
//! a check that could not run, and `nothing` one that had nothing to examine.

mod gather;

use std::collections::BTreeMap;

use bowline_event_log::checks::CHECKS;
use bowline_runtime::{CheckEvidence, CheckFinding, CheckStatus, Clock as _, NamedFinding, SystemClock};
use bowline_subsystem::{CheckContext, CheckName};
use bowline_terminal::args::parse_url;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use reqwest::Url;
use serde_json::json;

#[derive(Debug, Args)]
#[command(after_help = "Exit codes of this command:\n  \
                        0    no check found a problem\n  \
                        1    there are warnings\n  \
                        2    something failed, a check named with --check could not run, the named database can't be read, or wrong usage\n\n\
                        Example: only the database's part, as JSON:\n  \
                        bowline doctor --database-url postgres://… --check sequence_gaps --output json")]
pub(crate) struct Options {
    /// Only this check; may be repeated
    #[arg(long, value_name = "NAME", value_parser = check_name)]
    check: Vec<String>,
    /// List the checks with their descriptions
    #[arg(long)]
    list: bool,
    /// The node's PostgreSQL database, opened read-only; an embedded store is read from the data folder
    #[arg(long, env = "DATABASE_URL", value_name = "URL", hide_env_values = true)]
    pub(crate) database_url: Option<String>,
    /// The Redis server that distributes jobs to workers
    #[arg(long, env = "REDIS_URL", value_name = "URL", hide_env_values = true)]
    pub(crate) redis_url: Option<String>,
    /// The status URL of a subsystem that runs as a separate process: indexer=URL; may be repeated. The indexer's can also be set in
    /// INDEXER_STATUS_URL
    #[arg(long, value_name = "NAME=URL", value_parser = parse_listener)]
    pub(crate) listener: Vec<(String, Url)>,
    /// The same as --listener indexer=URL, which has precedence
    #[arg(long, env = "INDEXER_STATUS_URL", value_name = "URL", value_parser = parse_url, hide = true)]
    pub(crate) indexer_url: Option<Url>,
    /// Where backups are kept: a folder, or s3://BUCKET/PREFIX
    #[arg(long, env = "BOWLINE_BACKUP_DESTINATION", value_name = "PLACE")]
    pub(crate) backups: Option<String>,
    /// Check every event's number, commitment, record and database page instead of a sample
    #[arg(long)]
    pub(crate) deep: bool,
    /// Measure latency and errors over this many seconds instead of since the node started
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) window: Option<u64>,
}

/// Returns the name and description of every check, for the event log and for all subsystems.
fn all_checks() -> Vec<CheckName> {
    let mut checks = bowline_subsystem::names(CHECKS);
    checks.extend(bowline_node::checks::names());
    checks
}

/// Runs the requested checks. Each subsystem gathers its own facts.
async fn run_checks(context: &CommandContext, options: &Options) -> Result<Vec<NamedFinding>, CommandError> {
    let (line, inspector) = gather::gather_event_log_facts(context, options).await?;
    let answers = gather::DoctorNodeClients::new(context, options, &line)?;
    let named = [("redis", &options.redis_url)].into_iter();
    let listener_urls: BTreeMap<&'static str, String> =
        named.filter_map(|(name, url)| Some((name, url.clone()?))).collect();
    let check_context = CheckContext {
        responses: &answers,
        store: &line.store,
        inspector: &inspector,
        external_services: listener_urls,
        selected_checks: &options.check,
        now: SystemClock.now(),
    };
    let mut checked = bowline_subsystem::run(CHECKS, &line, &check_context);
    checked.extend(bowline_node::checks::examine(&check_context, options.deep).await);
    if let (Some(_), Err(reason)) = (&options.database_url, &line.store) {
        fail_if_database_unreadable(&mut checked, reason);
    }
    #[cfg(feature = "agents")]
    if context.is_local() && bowline_coordinator::standby::is_stopped(context.data_folder()) {
        let is_unreachable = |checked: &&mut NamedFinding| match checked.check {
            "health" => line.health.is_err(),
            "ready" => line.ready.is_err(),
            _ => false,
        };
        for checked in checked.iter_mut().filter(is_unreachable) {
            checked.finding = CheckFinding::fail("this cluster member is stopped", "bowline cluster start");
        }
    }
    Ok(checked)
}

/// Fails the first check that was skipped because the specified database cannot be read. Otherwise a
/// scheduled run with an expired password would exit with 0 indefinitely.
fn fail_if_database_unreadable(checked: &mut [NamedFinding], reason: &str) {
    let mut findings = checked.iter_mut().map(|checked| &mut checked.finding);
    if let Some(first) =
        findings.find(|finding| finding.status == CheckStatus::Skipped && finding.cause.contains(reason))
    {
        *first = CheckFinding::fail(
            format!("not checked, since the database can't be read: {reason}"),
            "start the database, or correct --database-url (DATABASE_URL)",
        );
    }
}

/// Parses `NAME=URL`, the name and address of a subsystem's listener.
fn parse_listener(text: &str) -> Result<(String, Url), String> {
    let known: Vec<&str> =
        bowline_node::default_subsystems().iter().flat_map(|part| part.listeners()).copied().collect();
    match text.split_once('=') {
        Some((name, url)) if known.contains(&name) => Ok((name.to_owned(), parse_url(url)?)),
        _ => Err(format!("expected NAME=URL; this build supports these names: {}", known.join(", "))),
    }
}

fn check_name(name: &str) -> Result<String, String> {
    let name = name.replace('-', "_");
    let known: Vec<&str> = all_checks().into_iter().map(|check| check.name).collect();
    match known.contains(&name.as_str()) {
        true => Ok(name),
        false => Err(format!("the checks are {}", known.join(", "))),
    }
}

pub(crate) async fn run(context: &CommandContext, mut options: Options) -> CommandResult {
    context.reject_curl()?;
    if options.list {
        return list(context);
    }
    options.database_url = options.database_url.or_else(|| Some(context.database_url()?.reveal().to_owned()));
    options.database_url = options.database_url.or_else(|| database_from_parts(context));
    let checked = run_checks(context, &options).await?;
    let severity = |NamedFinding { finding, .. }: &NamedFinding| match finding.status {
        // The caller requested this check by name, and would take exit code 0 to mean that it passed.
        CheckStatus::Skipped if !finding.has_no_subject && !options.check.is_empty() => CheckStatus::Fail,
        status => status,
    };
    let worst = checked.iter().map(severity).max().unwrap_or(CheckStatus::Ok);
    match context.is_json() {
        true => print_json(&checked, worst)?,
        false => print(&checked, !options.check.is_empty())?,
    }
    // Exit codes 1 and 2 have a special meaning for this command, as its help explains.
    Ok(match worst {
        CheckStatus::Ok | CheckStatus::Skipped => CommandExitCode::Done,
        CheckStatus::Warn => CommandExitCode::No,
        CheckStatus::Fail => CommandExitCode::Usage,
    })
}

/// Returns the database that `DB_HOST` and the related `DB_*` variables select for the node of this data
/// folder.
fn database_from_parts(context: &CommandContext) -> Option<String> {
    // Without a node's data folder, these variables probably belong to another program.
    if !context.data_folder().is_dir() {
        return None;
    }
    let mut config = bowline_node::Config { data: context.data_folder().to_owned(), ..Default::default() };
    config.apply_original_variables();
    Some(config.store.url?.reveal().to_owned())
}

fn list(context: &CommandContext) -> CommandResult {
    match context.is_json() {
        true => {
            let checks = all_checks().into_iter();
            let checks = checks.map(|check| json!({ "check": check.name, "about": check.about }));
            output::line(&json!({ "checks": checks.collect::<Vec<_>>() }).to_string())?;
        }
        false => {
            let rows = all_checks().into_iter().map(|check| [check.name.to_owned(), check.about.to_owned()]);
            output::table(["check", "description"], rows)?;
        }
    }
    Ok(CommandExitCode::Done)
}

fn count(checked: &[NamedFinding], status: CheckStatus) -> usize {
    checked.iter().filter(|checked| checked.finding.status == status).count()
}

fn print_json(checked: &[NamedFinding], worst: CheckStatus) -> Result<(), CommandError> {
    // A skipped check is not a failure.
    let worst = if worst == CheckStatus::Skipped { CheckStatus::Ok } else { worst };
    let counts = [CheckStatus::Ok, CheckStatus::Warn, CheckStatus::Fail, CheckStatus::Skipped]
        .map(|status| (status.as_str().to_owned(), json!(count(checked, status))));
    let counts: serde_json::Map<_, _> = counts.into_iter().collect();
    output::line(&json!({ "status": worst.as_str(), "counts": counts, "checks": checked }).to_string())
}

/// Prints one line per check. Evidence is shown for warnings and failures, or for every check if the
/// caller asks for all of it.
fn print(checked: &[NamedFinding], shows_all_evidence: bool) -> Result<(), CommandError> {
    for NamedFinding { check, finding, .. } in checked {
        let status = match finding.status {
            CheckStatus::Fail => "FAIL",
            _ if finding.has_no_subject => "nothing",
            status => status.as_str(),
        };
        output::line(&format!(
            "{status:<8}{check:<17} {}",
            output::sanitize(&finding.cause, LINE_CHARS_MAX)
        ))?;
        let has_problem = matches!(finding.status, CheckStatus::Warn | CheckStatus::Fail);
        if has_problem || shows_all_evidence {
            finding.evidence.iter().try_for_each(|evidence| output::line(&format_evidence(evidence)))?;
        }
        if has_problem && let Some(fix) = finding.fix.as_ref() {
            output::line(&format!("{:10}fix: {}", "", output::sanitize(fix, LINE_CHARS_MAX)))?;
        }
    }
    let [ok, warn, fail, skipped] =
        [CheckStatus::Ok, CheckStatus::Warn, CheckStatus::Fail, CheckStatus::Skipped]
            .map(|status| count(checked, status));
    output::print_message(&format!(
        "{}: {ok} ok, {}, {fail} failed, {skipped} skipped",
        output::pluralize(checked.len() as u64, "check", "checks"),
        output::pluralize(warn as u64, "warning", "warnings")
    ));
    Ok(())
}

/// The maximum length of a printed finding, in characters. A finding may quote a server's response.
const LINE_CHARS_MAX: usize = 600;

fn format_evidence(evidence: &CheckEvidence) -> String {
    let against = evidence.threshold.as_ref().map(|t| format!("  (threshold: {t})")).unwrap_or_default();
    let line = format!("{}: {}{against}", evidence.name, evidence.value);
    format!("{:10}{}", "", output::sanitize(&line, LINE_CHARS_MAX))
}
