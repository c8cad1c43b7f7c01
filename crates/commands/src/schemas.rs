//! `bowline schemas`: registers payload schemas, and validates payloads against them.
//!
//! A schema or payload is sent as it appears in its file. All validation happens on the server.

use std::path::PathBuf;

use bowline_client::{Call, answers};
use bowline_gateway::responses::{PayloadValidationResponse, SchemaList, SchemaResponse};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult, add_line_number};
use bowline_terminal::output;
use bowline_types::{SchemaId, TenantId};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use serde_json::json;
use serde_json::value::RawValue;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Register a schema as the next version of its event type
    #[command(name = "create")]
    Put(PutOptions),
    /// Show the schemas of a tenant, or the versions of one event type
    List(ListOptions),
    /// Show one schema
    Show(SchemaIdOptions),
    /// Change the status of a schema
    Status(StatusOptions),
    /// Validate a payload against its event type's schema, without appending anything
    Validate(ValidateOptions),
    /// Delete a schema; its version number is never reused
    Delete(DeleteOptions),
}

#[derive(Debug, Args)]
pub(crate) struct PutOptions {
    /// The file with the JSON Schema, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The event type that the schema applies to
    #[arg(long, value_name = "TYPE")]
    event_type: String,
    /// The compatibility mode [default: the previous version's]
    #[arg(long, value_name = "WORD", value_parser = PossibleValuesParser::new(["backward", "forward", "full", "none"]))]
    compatibility: Option<String>,
    /// The description
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// Only schemas for this event type
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

// Selects a schema by its ID.
#[derive(Debug, Args)]
pub(crate) struct SchemaIdOptions {
    /// The schema's id
    #[arg(value_name = "ID")]
    id: SchemaId,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    schema: SchemaIdOptions,
    #[command(flatten)]
    sure: YesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct StatusOptions {
    /// The schema's id
    #[arg(value_name = "ID")]
    id: SchemaId,
    /// The new status
    #[arg(value_name = "STATUS", value_parser = PossibleValuesParser::new(["active", "deprecated", "archived"]))]
    status: String,
}

#[derive(Debug, Args)]
pub(crate) struct ValidateOptions {
    /// The file with the payload, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The event type of the schema
    #[arg(long, value_name = "TYPE")]
    event_type: String,
    /// The schema version [default: the active one]
    #[arg(long, value_name = "N")]
    schema_version: Option<u32>,
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
}

/// The maximum length of a printed schema line. Longer lines end with `…`, and `--output json` shows them in
/// full.
const LINE_CHARS_MAX: usize = 1_000;

const SCHEMAS_PATH: [&str; 3] = ["api", "v1", "schemas"];

fn path<'a>(more: &[&'a str]) -> Vec<&'a str> {
    SCHEMAS_PATH.iter().chain(more).copied().collect()
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Put(options) => put(context, options).await,
        Command::List(options) => list(context, options).await,
        Command::Show(options) => show(context, options.id).await,
        Command::Status(options) => status(context, options).await,
        Command::Validate(options) => validate(context, options).await,
        Command::Delete(options) => delete(context, options).await,
    }
}

/// Reads a JSON file verbatim, or converts a YAML file to JSON.
fn read_as_json(file: &std::path::Path) -> Result<Box<RawValue>, CommandError> {
    let text = bowline_files::StructuredDocument::read(file)?.json()?;
    serde_json::from_str(&text)
        .map_err(|error| CommandError::usage(format!("{} is not JSON: {error}", file.display())))
}

async fn put(context: &CommandContext, options: PutOptions) -> CommandResult {
    let body = json!({
        "tenantId": context.tenant(options.tenant)?, "eventType": options.event_type,
        "compatibility": options.compatibility, "description": options.description,
    });
    let call = Call::post(
        &SCHEMAS_PATH,
        &ObjectWithRawField { fields: body, name: "schemaJson", value: read_as_json(&options.file)? },
    )?;
    let Some(text) = context.call(&call).await.map_err(add_line_number(Some(&options.file)))? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let SchemaResponse { id, event_type, version, .. } = answers::parse(&text)?;
    output::print_message(&format!("schema {id} is version {version} of {event_type}"));
    Ok(CommandExitCode::Done)
}

/// A JSON object plus one field whose raw JSON text is serialized unchanged.
struct ObjectWithRawField {
    fields: serde_json::Value,
    name: &'static str,
    value: Box<RawValue>,
}

impl serde::Serialize for ObjectWithRawField {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap as _;
        let mut map = serializer.serialize_map(None)?;
        for (name, value) in self.fields.as_object().into_iter().flatten() {
            map.serialize_entry(name, value)?;
        }
        map.serialize_entry(self.name, &self.value)?;
        map.end()
    }
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let segments = match &options.event_type {
        Some(event_type) => path(&["event-type", event_type]),
        None => path(&[]),
    };
    let tenant = context.tenant(options.tenant)?;
    let call = Call::get(&segments).query("tenant_id", Some(tenant)).query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let SchemaList { schemas, next, .. } = answers::parse(&text)?;
    if schemas.is_empty() {
        output::print_message("there is no schema; `bowline schemas create` registers one");
        return Ok(CommandExitCode::Done);
    }
    let rows = schemas.into_iter().map(|schema| {
        let SchemaResponse { id, event_type, version, status, compatibility, created_at, .. } = schema;
        [event_type, version.to_string(), status, compatibility, created_at.to_string(), id.to_string()]
    });
    output::table(["event type", "version", "status", "compatibility", "created at", "id"], rows)?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

async fn show(context: &CommandContext, id: SchemaId) -> CommandResult {
    let id = id.to_string();
    let Some(text) = context.call(&Call::get(&path(&[&id]))).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let schema: SchemaResponse = answers::parse(&text)?;
    output::fields([
        ("id", schema.id.to_string()),
        ("event type", schema.event_type),
        ("version", schema.version.to_string()),
        ("status", schema.status),
        ("compatibility", schema.compatibility),
        ("created at", schema.created_at.to_string()),
        ("description", schema.description.unwrap_or_else(|| "-".to_owned())),
    ])?;
    let pretty = answers::parse::<serde_json::Value>(schema.schema_json.get())
        .map(|value| format!("{value:#}"))
        .unwrap_or_default();
    for line in pretty.lines() {
        output::line(&output::sanitize(line, LINE_CHARS_MAX))?;
    }
    Ok(CommandExitCode::Done)
}

async fn status(context: &CommandContext, options: StatusOptions) -> CommandResult {
    let id = options.id.to_string();
    let body = json!({ "status": options.status });
    let call = Call::put(&path(&[&id, "status"]), &body)?;
    send_and_report(context, &call, &format!("schema {id} is {}", options.status)).await
}

async fn delete(context: &CommandContext, options: DeleteOptions) -> CommandResult {
    let id = options.schema.id.to_string();
    options.sure.confirm_on_terminal(context, &format!("schema {id}")).await?;
    send_and_report(context, &Call::delete(&path(&[&id])), &format!("schema {id} is deleted")).await
}

async fn send_and_report(context: &CommandContext, call: &Call, message: &str) -> CommandResult {
    let Some(text) = context.call(call).await? else { return Ok(CommandExitCode::Done) };
    match context.is_json() {
        true => output::line(&text)?,
        false => output::print_message(message),
    }
    Ok(CommandExitCode::Done)
}

async fn validate(context: &CommandContext, options: ValidateOptions) -> CommandResult {
    let body = json!({
        "tenantId": context.tenant(options.tenant)?, "eventType": options.event_type,
        "schemaVersion": options.schema_version,
    });
    let body = ObjectWithRawField { fields: body, name: "payload", value: read_as_json(&options.file)? };
    let call = Call::post(&path(&["validate"]), &body)?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let PayloadValidationResponse { valid, schema_version, errors, .. } = answers::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
    } else {
        match schema_version {
            None => output::print_message("no schema is active for this event type: any payload is accepted"),
            Some(version) if valid => {
                output::print_message(&format!("the payload matches version {version}"))
            }
            Some(version) => {
                output::print_message(&format!("the payload does not match version {version}"));
                let rows = errors.into_iter().map(|fault| [fault.path, fault.message]);
                output::table(["path", "problem"], rows)?;
            }
        }
    }
    Ok(if valid { CommandExitCode::Done } else { CommandExitCode::No })
}
