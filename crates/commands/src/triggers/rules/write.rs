//! `bowline triggers create`, `update`, `delete`, `enable`, `disable` and `adopt`.
//!
//! A trigger is read from a file or standard input and sent unchanged. The node validates it.

use bowline_client::Call;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult, add_line_number};
use bowline_terminal::{output, response};
use bowline_triggers::responses::TriggerResponse;
use clap::Args;
use serde_json::json;

use super::{
    FileArgs, OrganizationArgs, PATH, TriggerArg, call_with_organization, request_with_file_body, show,
};

#[derive(Debug, Args)]
#[command(after_help = "\
The file is JSON:
  {\"name\": \"low scores\", \"chain_id\": 84532, \"registry\": \"reputation\",
   \"conditions\": [{\"condition_type\": \"score_threshold\", \"field\": \"score\", \"operator\": \"<\", \"value\": 50}],
   \"actions\": [{\"action_type\": \"rest\", \"config\": {\"url\": \"https://example.org/hook\"}}]}
`bowline triggers dry-run -f FILE --event ID` tests it before you create it.")]
pub(crate) struct CreateOptions {
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateOptions {
    #[command(flatten)]
    one: TriggerArg,
    #[command(flatten)]
    file: FileArgs,
    /// Only if the trigger is still at this revision
    #[arg(long, value_name = "NUMBER")]
    if_revision: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    one: TriggerArg,
    #[command(flatten)]
    sure: YesArgs,
}

pub(super) async fn create(context: &CommandContext, options: CreateOptions) -> CommandResult {
    let call = request_with_file_body(&options.file.file, |body| Call::post(&PATH, body))?;
    let Some(text) = call_with_organization(context, options.organization, call)
        .await
        .map_err(add_line_number(Some(&options.file.file)))?
    else {
        return Ok(CommandExitCode::Done);
    };
    show::print(context, &text)?;
    let created: TriggerResponse = response::data(&text)?;
    super::print_warnings(&created.warnings);
    let id = created.view.id;
    output::print_message(&format!(
        "next: `bowline triggers test {id}` runs its actions once; `bowline deliveries list` shows its deliveries"
    ));
    Ok(CommandExitCode::Done)
}

pub(super) async fn update(context: &CommandContext, options: UpdateOptions) -> CommandResult {
    let id = options.one.id(context).await?;
    let mut call =
        request_with_file_body(&options.file.file, |body| Call::put(&TriggerArg::path(&id, &[]), body))?;
    if let Some(revision) = options.if_revision {
        call = call.header("if-match", revision);
    }
    let call = options.one.organization.add_header_to(call);
    let Some(text) = context.call(&call).await.map_err(add_line_number(Some(&options.file.file)))? else {
        return Ok(CommandExitCode::Done);
    };
    show::print(context, &text)?;
    let answer: TriggerResponse = response::data(&text)?;
    super::print_warnings(&answer.warnings);
    let waiting = answer.waiting_deliveries.unwrap_or(0);
    if waiting > 0 && !context.is_json() {
        let waiting = output::pluralize(waiting, "delivery is waiting", "deliveries are waiting");
        output::line(&format!("{waiting} and will use the updated trigger"))?;
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn delete(
    context: &CommandContext,
    DeleteOptions { one, sure: confirmation }: DeleteOptions,
) -> CommandResult {
    let id = one.id(context).await?;
    confirmation.confirm_on_terminal(context, &format!("trigger {id}")).await?;
    let call = one.organization.add_header_to(Call::delete(&TriggerArg::path(&id, &[])));
    if context.call(&call).await?.is_none() {
        return Ok(CommandExitCode::Done);
    }
    match context.is_json() {
        true => output::line(&json!({ "deleted": id }).to_string())?,
        false => output::line(&format!("trigger {id} is deleted"))?,
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn set_enabled(context: &CommandContext, one: TriggerArg, enabled: bool) -> CommandResult {
    let id = one.id(context).await?;
    let call = Call::put(&TriggerArg::path(&id, &[]), &json!({ "enabled": enabled }))?;
    let Some(text) = context.call(&one.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
    } else if enabled {
        output::line(&format!(
            "trigger {id} is enabled: it matches events from now on, and parked deliveries resume"
        ))?;
    } else {
        let answer: TriggerResponse = response::data(&text)?;
        let parked = answer.parked_deliveries.unwrap_or(0);
        let parked = output::pluralize(parked, "delivery is", "deliveries are");
        output::line(&format!("trigger {id} is disabled; {parked} parked until it is enabled"))?;
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn adopt(context: &CommandContext, one: TriggerArg) -> CommandResult {
    let id = one.id(context).await?;
    let call = Call::post(&TriggerArg::path(&id, &["adopt"]), &json!({}))?;
    let Some(text) = context.call(&one.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
    } else {
        output::line(&format!("adopted {id}: it may now reach protected destinations"))?;
    }
    Ok(CommandExitCode::Done)
}
