//! `bowline triggers dry-run`, `backtest`, `test` and `state`: test a trigger and show its state. They never
//! modify the trigger, and only `test` sends anything.

use std::path::PathBuf;

use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope, VerbatimJson, to_plain_text};
use bowline_terminal::short_id::IdArg;
use bowline_triggers::responses::{
    ActionTestResult, Backtest, ConditionExplanation, ConditionState, DryRunResult, TriggerResponse,
};
use clap::Args;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::show::cell;
use super::{OrganizationArgs, PATH, TriggerArg, call_with_organization, read_json, resolve};

// An existing trigger, or one in a file.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct TriggerSourceArgs {
    /// The trigger's ID, or its first 8 characters
    id: Option<IdArg>,
    /// A new trigger as a JSON or YAML file; - for standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
}

// An existing event, or one in a file.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct EventSourceArgs {
    /// The event's id
    #[arg(long, value_name = "ID")]
    event: Option<IdArg>,
    /// A JSON or YAML file with a test event: `registry`, `event_type` and its other fields
    #[arg(long, value_name = "FILE")]
    event_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct DryRunOptions {
    #[command(flatten)]
    which: TriggerSourceArgs,
    #[command(flatten)]
    event: EventSourceArgs,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BacktestOptions {
    #[command(flatten)]
    which: TriggerSourceArgs,
    #[command(flatten)]
    organization: OrganizationArgs,
    /// Only events at or after this time, such as 2025-01-30T12:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only events before this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Maximum number of events to examine
    #[arg(long, value_name = "COUNT")]
    events: Option<u64>,
    /// Firings to list
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    list: u64,
    /// Resume where an earlier back-test ended
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TestOptions {
    #[command(flatten)]
    one: TriggerArg,
    /// Run only this action
    #[arg(long, value_name = "UUID")]
    action: Option<Uuid>,
    /// A JSON or YAML file with a test event: `registry`, `event_type` and its other fields
    #[arg(long, value_name = "FILE")]
    event_file: Option<PathBuf>,
}

impl TriggerSourceArgs {
    /// Sends a dry run or backtest request. If the trigger comes from a file, it is included in the body.
    async fn call(
        &self,
        context: &CommandContext,
        organization: OrganizationArgs,
        trial: &str,
        mut body: Map<String, Value>,
    ) -> Result<Option<String>, CommandError> {
        match (&self.id, &self.file) {
            (Some(id), _) => {
                let id = resolve(context, organization, id).await?;
                let call = Call::post(&TriggerArg::path(&id, &[trial]), &body)?;
                context.call(&organization.add_header_to(call)).await
            }
            (None, Some(file)) => {
                let trigger = read_json(file)?;
                let (masked, has_secrets) = with_masked_secrets(&trigger);
                body.insert("trigger".to_owned(), trigger);
                let mut call = Call::post(&[&PATH[..], &[trial]].concat(), &body)?;
                if has_secrets {
                    body.insert("trigger".to_owned(), masked);
                    call = call.shown_as(&body)?;
                }
                call_with_organization(context, organization, call).await
            }
            (None, None) => Err(CommandError::usage("specify a trigger by id or with --file")),
        }
    }
}

/// A trigger with its actions' secrets masked, and whether there are any.
fn with_masked_secrets(trigger: &Value) -> (Value, bool) {
    let mut masked = trigger.clone();
    let mut has_secrets = false;
    let actions = masked.get_mut("actions").and_then(Value::as_array_mut).into_iter().flatten();
    for config in actions.filter_map(|action| action.get_mut("config")?.as_object_mut()) {
        has_secrets |= bowline_deliveries::mask_secrets(config);
    }
    (masked, has_secrets)
}

pub(super) async fn dry_run(context: &CommandContext, options: DryRunOptions) -> CommandResult {
    let mut body = Map::new();
    match (&options.event.event, &options.event.event_file) {
        (Some(event), _) => {
            let event_id = crate::step_ids::resolve_event(context, event).await?;
            body.insert("event_id".to_owned(), json!(event_id))
        }
        (None, Some(file)) => body.insert("event".to_owned(), read_json(file)?),
        (None, None) => None,
    };
    let Some(text) = options.which.call(context, options.organization, "dry-run", body).await? else {
        return Ok(CommandExitCode::Done);
    };
    let DryRunResult { explanation: result, warnings } = response::data(&text)?;
    super::print_warnings(&warnings);
    let exit = if result.would_fire { CommandExitCode::Done } else { CommandExitCode::No };
    if context.is_json() {
        output::line(&text)?;
        return Ok(exit);
    }
    let event = &result.event;
    output::fields([
        ("would fire", if exit == CommandExitCode::Done { "yes" } else { "no" }.to_owned()),
        ("jobs", cell(&result.jobs)),
        ("event", format!("{} of {}", cell(&event.event_type), cell(&event.happened_at))),
        ("agent", cell(&event.agent_id)),
    ])?;
    let mut rows = Vec::new();
    for check in &result.scope {
        rows.push(check_row(0, check.name, check.holds, &check.told));
    }
    for condition in &result.conditions {
        condition_rows(0, condition, &mut rows);
    }
    output::line("")?;
    output::table(["", "asked", "why"], rows)?;
    if let Some(memory) = &result.memory {
        output::print_message(&output::sanitize(memory, 400));
    }
    Ok(exit)
}

fn condition_rows(depth: usize, condition: &ConditionExplanation, rows: &mut Vec<[String; 3]>) {
    rows.push(check_row(depth, &condition.condition_type, condition.holds, &condition.told));
    for inner in &condition.conditions {
        condition_rows(depth + 1, inner, rows);
    }
}

fn check_row(depth: usize, name: &str, holds: bool, reason: &str) -> [String; 3] {
    let mark = if holds { "yes" } else { "NO" };
    [mark.to_owned(), format!("{}{}", "  ".repeat(depth), cell(&name)), output::sanitize(reason, 200)]
}

pub(super) async fn backtest(context: &CommandContext, options: BacktestOptions) -> CommandResult {
    let parameters = [
        ("since", options.since.map(Value::from)),
        ("until", options.until.map(Value::from)),
        ("events_max", options.events.map(Value::from)),
        ("fired_max", Some(Value::from(options.list))),
        ("cursor", options.cursor.map(Value::from)),
    ];
    let body = parameters.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    let Some(text) = options.which.call(context, options.organization, "backtest", body).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let found: Backtest = response::data(&text)?;
    let mut fields = vec![
        ("would have fired", output::pluralize(found.count, "time", "times")),
        ("events examined", cell(&found.events_looked_at)),
    ];
    if found.retracted > 0 {
        fields.push(("on retracted events", cell(&found.retracted)));
    }
    if found.first.is_some() {
        fields.push(("first", cell(&found.first)));
        fields.push(("last", cell(&found.last)));
        fields.push(("when", format!("{}  {} s per bar", cell(&found.sparkline), cell(&found.bucket_secs))));
    }
    output::fields(fields)?;
    let fired = &found.fired;
    if !fired.is_empty() {
        output::line("")?;
        let rows = fired.iter().map(|one| {
            [cell(&one.happened_at), cell(&one.event_type), cell(&one.agent_id), cell(&one.event_id)]
        });
        output::table(["when", "type", "agent", "event"], rows)?;
    }
    if found.memory_lost {
        output::print_message(
            "the conditions' state was too large for the cursor: the next part begins without state",
        );
    }
    if let Some(cursor) = &found.cursor {
        output::print_message(&format!("there are more events; continue with --cursor {cursor}"));
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn test(context: &CommandContext, options: TestOptions) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let id = options.one.id(context).await?;
    let body = match &options.event_file {
        Some(file) => json!({ "event": read_json(file)? }),
        None => json!({}),
    };
    let actions = match options.action {
        Some(action) => vec![action.to_string()],
        None => {
            let call = options.one.organization.add_header_to(Call::get(&TriggerArg::path(&id, &[])));
            let trigger: TriggerResponse = response::data(&client.text(&call).await?)?;
            trigger.view.actions.iter().map(|action| to_plain_text(&action.id)).collect()
        }
    };
    if actions.is_empty() {
        return Err(CommandError::negative_result("the trigger has no action")
            .with_hint("add one with `bowline triggers update`"));
    }
    let mut tried = Vec::new();
    for action in &actions {
        let call = Call::post(&TriggerArg::path(&id, &["actions", action, "test"]), &body)?;
        let answer: ApiResponseEnvelope<VerbatimJson<ActionTestResult>> =
            client.json(&options.one.organization.add_header_to(call)).await?;
        tried.push((action.clone(), answer.data));
    }
    let exit = match tried.iter().all(|(_, attempt)| attempt.status == "success") {
        true => CommandExitCode::Done,
        false => CommandExitCode::No,
    };
    if context.is_json() {
        let attempts =
            tried.into_iter().map(|(action, attempt)| json!({ "action_id": action, "attempt": attempt }));
        output::line(&json!({ "data": attempts.collect::<Vec<_>>() }).to_string())?;
        return Ok(exit);
    }
    let row = |(action, attempt): &(String, VerbatimJson<ActionTestResult>)| {
        let why = attempt.error.as_deref().or(attempt.response.as_deref()).unwrap_or_default();
        [
            action.clone(),
            cell(&attempt.status),
            cell(&attempt.http_status),
            format!("{} ms", cell(&attempt.duration_ms)),
            cell(&attempt.destination),
            output::sanitize(why, 80),
        ]
    };
    output::table(["action", "", "http", "took", "to", "said"], tried.iter().map(row))?;
    // Print the errors below the table too, because they do not fit in a table that is 80 characters wide.
    for why in tried.iter().filter_map(|(_, attempt)| attempt.error.as_deref()) {
        output::print_message(&output::sanitize(why, 400));
    }
    Ok(exit)
}

pub(super) async fn state(context: &CommandContext, one: TriggerArg) -> CommandResult {
    let id = one.id(context).await?;
    let call = Call::get(&TriggerArg::path(&id, &["state"]));
    let Some(text) = context.call(&one.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let remembered: Vec<ConditionState> = response::data(&text)?;
    if remembered.is_empty() {
        output::print_message("the trigger has no state");
        return Ok(CommandExitCode::Done);
    }
    let rows = remembered
        .iter()
        .map(|one| [cell(&one.condition_id), cell(&one.subject), cell(&one.state), cell(&one.updated_at)]);
    output::table(["condition", "agent", "remembers", "since"], rows)?;
    Ok(CommandExitCode::Done)
}
