//! `bowline api-keys`: creates, lists, shows and revokes API keys.
//!
//! `create` prints a key once. Afterwards the key is identified by a prefix of its hash.

use bowline_client::answers::{ApiKey, ApiKeys, MadeApiKey};
use bowline_client::{Call, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::AgentRef;
use bowline_terminal::organization::cluster_default;
use bowline_terminal::output;
use bowline_types::{AgentId, StoreId, TenantId, Timestamp};
use clap::{Args, Subcommand};
use serde_json::json;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Create an API key for an agent; it is shown only once
    Create(CreateOptions),
    /// Show a tenant's API keys, without their secrets
    List(ListOptions),
    /// Show one API key, without its secret
    Show(KeyOptions),
    /// Revoke an API key permanently and, except in a rotation, the keys that it created
    Revoke(RevokeOptions),
}

#[derive(Debug, Args)]
pub(crate) struct CreateOptions {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// The agent that the key is bound to: its id, or its name on this machine
    #[arg(long, value_name = "AGENT", value_parser = AgentRef::parse)]
    agent: AgentRef,
    /// A store that the key can access; may be repeated [default: all of the tenant's stores]
    #[arg(long = "store", value_name = "UUID")]
    stores: Vec<StoreId>,
    /// Make the key read-only
    #[arg(long, conflicts_with = "admin")]
    read_only: bool,
    /// Also allow tenant administration
    #[arg(long)]
    admin: bool,
    /// Allow only calling the named actions that list the agent, and following those calls
    #[arg(long, conflicts_with_all = ["admin", "read_only", "stores"])]
    call_only: bool,
    /// Requests and events per minute [default: the tenant's limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate_limit: Option<u32>,
    /// The expiry time (RFC 3339) [default: never]
    #[arg(long, value_name = "TIME")]
    expires_at: Option<Timestamp>,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Only this agent's keys
    #[arg(long, value_name = "UUID")]
    agent: Option<AgentId>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

// One API key.
#[derive(Debug, Args)]
pub(crate) struct KeyOptions {
    /// The first 16 or more hex digits of the key's hash, as `list --output wide` shows them
    #[arg(value_name = "PREFIX")]
    prefix: String,
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeOptions {
    #[command(flatten)]
    key: KeyOptions,
    /// Keep the API keys that this one created; the default if your own key is one of them (a rotation)
    #[arg(long = "keep-created")]
    keep_made: bool,
    /// Also revoke the API keys that this one created, even your own; the default in all other cases
    #[arg(long = "revoke-created", conflicts_with = "keep_made")]
    revoke_made: bool,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Create(options) => create(context, options).await,
        Command::List(options) => list(context, options).await,
        Command::Show(options) => show(context, options).await,
        Command::Revoke(options) => revoke(context, options).await,
    }
}

/// Returns the specified or saved tenant, or else the cluster's default.
async fn resolve_tenant(context: &CommandContext, named: Option<TenantId>) -> Result<TenantId, CommandError> {
    let known = context.tenant(named);
    if known.is_ok() || context.is_curl_mode() {
        return known;
    }
    cluster_default(context).await?.map_or(known, Ok)
}

async fn create(context: &CommandContext, options: CreateOptions) -> CommandResult {
    let body = json!({
        "tenantId": resolve_tenant(context, options.tenant).await?,
        "storeIds": options.stores,
        "readOnly": options.read_only,
        "admin": options.admin,
        "expiresAt": options.expires_at,
        "rateLimit": options.rate_limit,
    "callOnly": options.call_only,
    });
    let agent = options.agent.id(context.data_folder())?.to_string();
    let call = Call::post(&["api", "v1", "agents", &agent, "api-keys"], &body)?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let created: MadeApiKey = answers::parse(&text)?;
    output::fields([
        ("API key", created.api_key.reveal().to_owned()),
        ("prefix", created.key_hash_prefix),
        ("permissions", created.permissions),
        ("expires at", created.expires_at.unwrap_or_else(|| "-".to_owned())),
        ("rate limit", format_rate_limit(created.rate_limit)),
    ])?;
    output::print_message("save the key: it can't be shown again");
    Ok(CommandExitCode::Done)
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let agent = options.agent.map(|agent| agent.to_string());
    let call = match &agent {
        Some(agent) => Call::get(&["api", "v1", "agents", agent, "api-keys"]),
        None => Call::get(&["api", "v1", "api-keys"]),
    };
    let tenant = resolve_tenant(context, options.tenant).await?;
    let call = call.query("tenant_id", Some(tenant)).query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let ApiKeys { data: keys, next } = answers::parse(&text)?;
    if keys.is_empty() && next.is_none() {
        output::print_message("this tenant has no API key; create one with `bowline api-keys create`");
        return Ok(CommandExitCode::Done);
    }
    let rows = keys.into_iter().map(|key| {
        let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
        let stores =
            if key.store_ids.is_empty() { "all".to_owned() } else { key.store_ids.len().to_string() };
        [
            key.key_prefix,
            key.status,
            or_dash(key.agent_id),
            key.permissions.join(","),
            stores,
            or_dash(key.expires_at),
            format_rate_limit(key.rate_limit),
        ]
    });
    output::table(["prefix", "status", "agent", "permissions", "stores", "expires at", "rate limit"], rows)?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

/// Formats a key's own rate limit, which counts requests and events.
fn format_rate_limit(limit: Option<u32>) -> String {
    limit.map_or_else(|| "-".to_owned(), |limit| format!("{limit} per minute"))
}

async fn show(context: &CommandContext, options: KeyOptions) -> CommandResult {
    let call = Call::get(&["api", "v1", "api-keys", &options.prefix])
        .query("tenant_id", Some(resolve_tenant(context, options.tenant).await?));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let key: ApiKey = answers::parse(&text)?;
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    output::fields([
        ("prefix", key.key_prefix),
        ("status", key.status),
        ("agent", or_dash(key.agent_id)),
        ("permissions", key.permissions.join(",")),
        ("stores", if key.store_ids.is_empty() { "all".to_owned() } else { key.store_ids.join(",") }),
        ("created at", key.created_at),
        ("made with", or_dash(key.made_with)),
        ("expires at", or_dash(key.expires_at)),
        ("revoked at", or_dash(key.revoked_at)),
    ])?;
    Ok(CommandExitCode::Done)
}

async fn revoke(context: &CommandContext, options: RevokeOptions) -> CommandResult {
    let RevokeOptions { key: options, keep_made, revoke_made } = options;
    let call = Call::delete(&["api", "v1", "api-keys", &options.prefix])
        .query("tenant_id", Some(resolve_tenant(context, options.tenant).await?))
        .query("keep_made", (keep_made || revoke_made).then_some(keep_made));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match context.is_json() {
        true => output::line(&text)?,
        false => {
            let answer: answers::Message = answers::parse(&text)?;
            output::print_message(&format!("{}: {}", options.prefix, output::sanitize(&answer.message, 200)));
        }
    }
    Ok(CommandExitCode::Done)
}
