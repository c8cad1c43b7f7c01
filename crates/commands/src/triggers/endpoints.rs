//! `bowline endpoints`: manages an organization's webhook endpoints, and inspects and replays their messages.
//!
//! The server validates an endpoint and names the invalid field. A signing secret is printed only once, when
//! it is created.

mod messages;

use std::path::PathBuf;

use bowline_client::{Call, answers};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult, add_line_number};
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope, or_dash};
use bowline_triggers::responses::{
    ActionTestResult, EndpointOutage, EndpointResponse, EndpointView, ReceiverLinkResponse,
};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use uuid::Uuid;

use super::OrganizationArgs;
use super::rules::{call_with_organization, request_with_file_body};

const PATH: [&str; 3] = ["api", "v1", "endpoints"];

/// The page size when looking up an endpoint by name.
const PAGE_ENDPOINTS: u64 = 100;

/// The maximum number of characters of a name in the table.
const NAME_CHARS_MAX: usize = 32;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List endpoints and their health, oldest first
    List(ListOptions),
    /// Show one endpoint with its settings
    Show(EndpointArg),
    /// Create an endpoint; its signing secret is shown only once
    Create(CreateOptions),
    /// Update an endpoint with the fields in a JSON or YAML file
    Update(UpdateOptions),
    /// Delete an endpoint and cancel its pending deliveries
    Delete(DeleteOptions),
    /// Enable an endpoint and send its pending deliveries
    Enable(EndpointArg),
    /// Disable an endpoint and park its pending deliveries
    Disable(EndpointArg),
    /// Rotate an endpoint's signing secret; old secrets also sign during a grace period
    RotateSecret(RotateOptions),
    /// Send a sample event to an endpoint now; exit 1 if it fails
    Test(EndpointArg),
    /// Print a link that lets the receiver's owner view and replay the endpoint's messages
    Link(LinkOptions),
    /// List an endpoint's sent and pending messages, newest first
    Messages(messages::ListOptions),
    /// List an endpoint's delivery attempts
    Attempts(messages::ListOptions),
    /// Replay an endpoint's messages in a time range
    Replay(messages::ReplayOptions),
}

// One endpoint.
#[derive(Debug, Args)]
pub(crate) struct EndpointArg {
    /// The endpoint's id, or its name if no other endpoint has it
    id: String,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    organization: OrganizationArgs,
    /// Maximum number of endpoints, 1 to 100
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// The cursor that the previous page printed, or a number of items to skip
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<u64>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
A JSON file can set these fields and more:
  {\"name\": \"orders of Acme\", \"event_types\": [\"order.*\"],
   \"config\": {\"url\": \"https://hooks.example/orders\", \"retry_secs\": [5, 60, 3600], \"rate_limit_per_minute\": 120}}")]
pub(crate) struct CreateOptions {
    /// The endpoint's name
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    name: Option<String>,
    /// The URL that receives the events
    #[arg(long, value_name = "ADDRESS", required_unless_present = "file", conflicts_with = "file")]
    to: Option<String>,
    /// An event type to subscribe to, such as order.paid or 'order.*'; may be repeated
    #[arg(long = "event", value_name = "TYPE", conflicts_with = "file")]
    events: Vec<String>,
    /// Subscribe only to the events that the node wrote, and not to clients' events of the same types
    #[arg(long, value_name = "SIGNER", value_parser = ["node"], requires = "events", conflicts_with = "file")]
    signed_by: Option<String>,
    /// A JSON or YAML file with the whole endpoint; - for standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateOptions {
    #[command(flatten)]
    one: EndpointArg,
    /// A JSON or YAML file; - for standard input
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    one: EndpointArg,
    #[command(flatten)]
    sure: YesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RotateOptions {
    #[command(flatten)]
    one: EndpointArg,
    /// Hours for which the old secrets sign as well, 0 to 720
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    overlap: u32,
}

#[derive(Debug, Args)]
pub(crate) struct LinkOptions {
    #[command(flatten)]
    one: EndpointArg,
    /// Hours until the link expires, 1 to 720
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    hours: u32,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list(context, options).await,
        Command::Show(one) => show(context, one).await,
        Command::Create(options) => create(context, options).await,
        Command::Update(options) => update(context, options).await,
        Command::Delete(options) => delete(context, options).await,
        Command::Enable(one) => change(context, &one, &json!({ "enabled": true })).await,
        Command::Disable(one) => change(context, &one, &json!({ "enabled": false })).await,
        Command::RotateSecret(options) => rotate(context, options).await,
        Command::Test(one) => test(context, one).await,
        Command::Link(options) => link(context, options).await,
        Command::Messages(options) => messages::list(context, options).await,
        Command::Attempts(options) => messages::attempts(context, options).await,
        Command::Replay(options) => messages::replay(context, options).await,
    }
}

impl EndpointArg {
    fn path<'a>(id: &'a str, rest: &[&'a str]) -> Vec<&'a str> {
        [&PATH[..], &[id], rest].concat()
    }

    /// The endpoint's id, which is looked up if a name is given.
    async fn find(&self, context: &CommandContext) -> Result<String, CommandError> {
        if let Ok(id) = self.id.parse::<Uuid>() {
            return Ok(id.to_string());
        }
        context.reject_curl()?;
        let client = context.client()?;
        let mut ids: Vec<String> = Vec::new();
        let mut cursor = None;
        loop {
            let call = Call::get(&PATH).query("limit", Some(PAGE_ENDPOINTS)).query("cursor", cursor);
            let page: ApiResponseEnvelope<Vec<EndpointResponse>> =
                client.json(&self.organization.add_header_to(call)).await?;
            for EndpointResponse { view: endpoint, .. } in page.data {
                if endpoint.name == self.id {
                    ids.push(or_dash(&endpoint.id));
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        let name = output::sanitize(&self.id, NAME_CHARS_MAX);
        match ids.as_slice() {
            [id] => Ok(id.clone()),
            [] => Err(CommandError::usage(format!("no endpoint has the id or name {name}"))
                .with_hint("`bowline endpoints list` shows them")),
            several => {
                let cause = format!("several endpoints have the name {name}: {}", several.join(", "));
                Err(CommandError::usage(cause).with_hint("specify the endpoint by id"))
            }
        }
    }
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let call = Call::get(&PATH).query("limit", options.limit).query("cursor", options.cursor);
    let Some(text) = context.call(&options.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: ApiResponseEnvelope<Vec<EndpointResponse>> = answers::parse(&text)?;
    if page.data.is_empty() {
        output::print_message(
            "there are no endpoints; create one with `bowline endpoints create NAME --to ADDRESS`",
        );
        return Ok(CommandExitCode::Done);
    }
    let rows = page.data.iter().map(|EndpointResponse { view: endpoint, .. }| {
        [
            or_dash(&endpoint.id),
            output::sanitize(&endpoint.name, NAME_CHARS_MAX),
            format_enabled_state(endpoint),
            or_dash(&endpoint.health.state),
            format_event_types(endpoint),
            or_dash(&endpoint.config.get("url")),
        ]
    });
    output::table(["id", "name", "", "health", "events", "to"], rows)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}

async fn show(context: &CommandContext, one: EndpointArg) -> CommandResult {
    let id = one.find(context).await?;
    let call = one.organization.add_header_to(Call::get(&EndpointArg::path(&id, &[])));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    print(context, &text)?;
    Ok(CommandExitCode::Done)
}

async fn create(context: &CommandContext, options: CreateOptions) -> CommandResult {
    let call = match &options.file {
        Some(file) => request_with_file_body(file, |body| Call::post(&PATH, body))?,
        None => {
            let config = json!({ "url": options.to });
            let mut written =
                json!({ "name": options.name, "event_types": options.events, "config": config });
            if let Some(signer) = &options.signed_by {
                written["signed_by"] = json!(signer);
            }
            Call::post(&PATH, &written)?
        }
    };
    let Some(text) = call_with_organization(context, options.organization, call)
        .await
        .map_err(add_line_number(options.file.as_deref()))?
    else {
        return Ok(CommandExitCode::Done);
    };
    print(context, &text)?;
    let id = response::data::<EndpointResponse>(&text)?.view.id;
    output::print_message(&format!(
        "next: `bowline endpoints test {id}` sends a sample event; `bowline endpoints messages {id}` lists its messages"
    ));
    Ok(CommandExitCode::Done)
}

async fn update(context: &CommandContext, UpdateOptions { one, file }: UpdateOptions) -> CommandResult {
    let id = one.find(context).await?;
    let call = request_with_file_body(&file, |body| Call::put(&EndpointArg::path(&id, &[]), body))?;
    let Some(text) =
        context.call(&one.organization.add_header_to(call)).await.map_err(add_line_number(Some(&file)))?
    else {
        return Ok(CommandExitCode::Done);
    };
    print(context, &text)?;
    Ok(CommandExitCode::Done)
}

async fn change(context: &CommandContext, one: &EndpointArg, changes: &Value) -> CommandResult {
    let id = one.find(context).await?;
    let call = Call::put(&EndpointArg::path(&id, &[]), changes)?;
    let Some(text) = context.call(&one.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    print(context, &text)?;
    Ok(CommandExitCode::Done)
}

async fn delete(
    context: &CommandContext,
    DeleteOptions { one, sure: confirmation }: DeleteOptions,
) -> CommandResult {
    let id = one.find(context).await?;
    confirmation.confirm(context, &format!("endpoint {id}")).await?;
    let call = one.organization.add_header_to(Call::delete(&EndpointArg::path(&id, &[])));
    if context.call(&call).await?.is_none() {
        return Ok(CommandExitCode::Done);
    }
    match context.is_json() {
        true => output::line(&json!({ "deleted": id }).to_string())?,
        false => output::line(&format!("endpoint {id} is deleted"))?,
    }
    Ok(CommandExitCode::Done)
}

async fn rotate(context: &CommandContext, RotateOptions { one, overlap }: RotateOptions) -> CommandResult {
    let id = one.find(context).await?;
    let wanted = json!({ "overlap_secs": u64::from(overlap) * 3_600 });
    let call =
        one.organization.add_header_to(Call::post(&EndpointArg::path(&id, &["rotate-secret"]), &wanted)?);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    print(context, &text)?;
    Ok(CommandExitCode::Done)
}

async fn test(context: &CommandContext, one: EndpointArg) -> CommandResult {
    let id = one.find(context).await?;
    let call = one.organization.add_header_to(Call::post(&EndpointArg::path(&id, &["test"]), &json!({}))?);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let sent: ActionTestResult = response::data(&text)?;
    let succeeded = sent.status == "success";
    if context.is_json() {
        output::line(&text)?;
    } else {
        let detail = if succeeded { &sent.response } else { &sent.error };
        output::fields([
            ("status", or_dash(&sent.status)),
            ("to", or_dash(&sent.destination)),
            ("http", or_dash(&sent.http_status)),
            ("took", format!("{} ms", or_dash(&sent.duration_ms))),
            ("said", or_dash(detail)),
        ])?;
    }
    Ok(if succeeded { CommandExitCode::Done } else { CommandExitCode::No })
}

async fn link(context: &CommandContext, LinkOptions { one, hours }: LinkOptions) -> CommandResult {
    let id = one.find(context).await?;
    let wanted = json!({ "valid_secs": u64::from(hours) * 3_600 });
    let call = one.organization.add_header_to(Call::post(&EndpointArg::path(&id, &["link"]), &wanted)?);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let ReceiverLinkResponse { path, ends_at } = response::data(&text)?;
    output::line(&format!("{}{path}", context.server()))?;
    output::print_message(&format!(
        "the link expires at {ends_at}; anyone who has it can use it without an API key"
    ));
    Ok(CommandExitCode::Done)
}

/// Prints the endpoint in a response.
fn print(context: &CommandContext, text: &str) -> Result<(), CommandError> {
    if context.is_json() {
        return output::line(text);
    }
    let EndpointResponse { view, organization_id, signing_secret } = response::data(text)?;
    let endpoint = &view;
    let health = &endpoint.health;
    let mut fields = vec![
        ("endpoint", or_dash(&endpoint.id)),
        ("name", or_dash(&endpoint.name)),
        ("organization", or_dash(&organization_id)),
        ("enabled", if endpoint.enabled { "yes" } else { "no" }.to_owned()),
        ("events", format_event_types(endpoint)),
        ("health", or_dash(&health.state)),
    ];
    let failures = health.failures_in_a_row;
    if failures > 0 {
        fields.push((
            "failures",
            format!("{failures} in a row, the last at {}", or_dash(&health.last_failure_at)),
        ));
    }
    if let Some(outage) = &endpoint.outage {
        fields.push(("disabled", describe_outage(outage)));
    }
    fields.extend(endpoint.config.iter().map(|(name, value)| (name.as_str(), or_dash(value))));
    fields.push(("updated at", or_dash(&endpoint.updated_at)));
    if let Some(secret) = signing_secret {
        fields.push(("new secret", format!("{secret} (it is not shown again)")));
    }
    output::fields(fields)
}

/// Formats whether an endpoint is enabled, with the reason if the node disabled it.
fn format_enabled_state(endpoint: &EndpointView) -> String {
    match (endpoint.enabled, endpoint.outage.as_ref().map(|outage| outage.reason)) {
        (true, _) => "on".to_owned(),
        (false, None) => "off".to_owned(),
        (false, Some(reason)) => format!("off ({reason})"),
    }
}

/// Why and when the node disabled an endpoint.
fn describe_outage(outage: &EndpointOutage) -> String {
    let cause = match (outage.reason, outage.failing_since) {
        ("gone", _) => "its receiver returned 410 Gone".to_owned(),
        (_, Some(since)) => format!("every attempt had failed since {since}"),
        _ => or_dash(&outage.reason),
    };
    format!(
        "at {}: {cause}; `bowline endpoints enable` sends the pending deliveries",
        or_dash(&outage.disabled_at)
    )
}

/// Formats an endpoint's event types for a table cell.
fn format_event_types(endpoint: &EndpointView) -> String {
    let types = &endpoint.event_types;
    let signer = if endpoint.signed_by.is_some() { " (signed by the node)" } else { "" };
    if types.is_empty() { "from triggers".to_owned() } else { types.join(", ") + signer }
}
