//! `bowline keys show|rotate|validity|revoke`: manage an agent key after its registration.
//!
//! For a local agent, a rotation generates the next key locally, registers it, and only then switches the
//! agent's file to it. After an interruption, the same command finishes the rotation with the same key.

use bowline_client::answers::AgentKey;
use bowline_client::{Call, PossessionProof, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::{AgentRef, LocalAgent, parse_agent_name};
use bowline_terminal::output;
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::{AgentPublicKey, PossessionPurpose, SecretKey, Signature};
use clap::Args;
use serde_json::{Map, Value, json};

use super::agent_and_public_key;

// A registered key.
#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// The id or local name of the agent that owns the key
    #[arg(long, value_name = "AGENT", value_parser = AgentRef::parse)]
    agent: AgentRef,
    /// The key id, unique per agent
    #[arg(long, value_name = "N")]
    key_id: u32,
}

impl KeyArgs {
    fn path(&self, context: &CommandContext, more: &[&str]) -> Result<Vec<String>, CommandError> {
        let agent = self.agent.id(context.data_folder())?.to_string();
        let key = self.key_id.to_string();
        let fixed = ["api", "v1", "agents", &agent, "keys", &key];
        Ok(fixed.iter().chain(more).map(|segment| (*segment).to_owned()).collect())
    }
}

#[derive(Debug, Args)]
pub(crate) struct RotateOptions {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Generate this local agent's next key, and sign with it from now on
    #[arg(long, value_name = "NAME", value_parser = parse_agent_name, conflicts_with_all = ["agent", "public_key", "proof"])]
    name: Option<String>,
    /// The agent that gets the key
    #[arg(long, value_name = "UUID", required_unless_present = "name")]
    agent: Option<AgentId>,
    /// The new key's id [default: the next id]
    #[arg(long, value_name = "N")]
    new_key_id: Option<u32>,
    /// The new Ed25519 public key, 32 bytes of hex
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex, required_unless_present = "name")]
    public_key: Option<AgentPublicKey>,
    /// The new key's proof of possession for this rotation: a 64-byte signature in hex; see docs/reference/wire.md
    #[arg(long, value_name = "HEX", value_parser = Signature::parse_hex)]
    proof: Option<Signature>,
    /// The proof's timestamp, exactly as signed
    #[arg(long, value_name = "TIME", requires = "proof")]
    proof_time: Option<String>,
    /// Retire only this older key [default: all keys in use]
    #[arg(long, value_name = "N")]
    old_key_id: Option<u32>,
    /// The grace period for the older keys, in seconds [default: one hour]
    #[arg(long, value_name = "SECONDS", conflicts_with = "revoke_old")]
    overlap_secs: Option<u64>,
    /// Revoke the older keys immediately
    #[arg(long)]
    revoke_old: bool,
    /// The reason, if they are revoked
    #[arg(long, value_name = "TEXT", requires = "revoke_old")]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ValidityOptions {
    #[command(flatten)]
    key: KeyArgs,
    /// The start of the validity period (RFC 3339), or `none` for no limit
    #[arg(long, value_name = "TIME", value_parser = parse_bound, required_unless_present = "valid_to")]
    valid_from: Option<KeyValidityBound>,
    /// The end of the validity period (RFC 3339), or `none` for no limit
    #[arg(long, value_name = "TIME", value_parser = parse_bound)]
    valid_to: Option<KeyValidityBound>,
}

/// One end of a validity period: a timestamp, or `None` for no limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyValidityBound(Option<Timestamp>);

fn parse_bound(text: &str) -> Result<KeyValidityBound, String> {
    match text {
        "none" => Ok(KeyValidityBound(None)),
        _ => text
            .parse()
            .map(|moment| KeyValidityBound(Some(moment)))
            .map_err(|error: bowline_types::ParseTimestampError| error.to_string()),
    }
}

#[derive(Debug, Args)]
pub(crate) struct RevokeOptions {
    #[command(flatten)]
    key: KeyArgs,
    /// The reason, shown in the key list
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) async fn show(context: &CommandContext, key: KeyArgs) -> CommandResult {
    let tenant = context.tenant(key.tenant)?;
    let call = Call::get(&as_str_slices(&key.path(context, &[])?)).query("tenant_id", Some(tenant));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let key: AgentKey = answers::parse(&text)?;
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    output::fields([
        ("agent", key.agent_id),
        ("key", key.key_id.to_string()),
        ("public key", key.public_key),
        ("status", key.status),
        ("valid from", or_dash(key.valid_from)),
        ("valid to", or_dash(key.valid_to)),
        ("grace until", or_dash(key.grace_until)),
        ("revoked at", or_dash(key.revoked_at)),
        ("reason", or_dash(key.revoked_reason)),
    ])?;
    Ok(CommandExitCode::Done)
}

pub(super) async fn revoke(context: &CommandContext, options: RevokeOptions) -> CommandResult {
    let body = json!({ "tenantId": context.tenant(options.key.tenant)?, "reason": options.reason });
    let call = Call::post(&as_str_slices(&options.key.path(context, &["revoke"])?), &body)?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    print_response(context, &text, &format!("key {} of agent {}", options.key.key_id, options.key.agent))
}

pub(super) async fn set_validity(context: &CommandContext, options: ValidityOptions) -> CommandResult {
    let mut body = Map::new();
    body.insert("tenantId".to_owned(), json!(context.tenant(options.key.tenant)?));
    for (name, bound) in [("validFrom", options.valid_from), ("validTo", options.valid_to)] {
        body.extend(bound.map(|KeyValidityBound(moment)| (name.to_owned(), json!(moment))));
    }
    let call = Call::patch(&as_str_slices(&options.key.path(context, &[])?), &Value::Object(body))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    print_response(context, &text, &format!("key {} of agent {}", options.key.key_id, options.key.agent))
}

/// Prints the whole response for JSON output, and the server's message otherwise.
fn print_response(context: &CommandContext, text: &str, key: &str) -> CommandResult {
    if context.is_json() {
        output::line(text)?;
    } else {
        let answer: answers::Message = answers::parse(text)?;
        output::print_message(&format!("{key}: {}", output::sanitize(&answer.message, 200)));
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn rotate(context: &CommandContext, mut options: RotateOptions) -> CommandResult {
    let Some(name) = options.name.take() else {
        let (agent, public_key) = agent_and_public_key(options.agent, options.public_key)?;
        let proof = PossessionProof { signature: options.proof, time: options.proof_time.take() };
        let call = rotation_request(context, &options, agent, public_key, proof)?;
        let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
        return report(context, &text);
    };
    context.reject_curl()?;
    let path = LocalAgent::path(context.data_folder(), &name);
    let Some(agent) = LocalAgent::load(&path)? else {
        return Err(CommandError::usage(format!("there is no agent {name}: {} is missing", path.display()))
            .with_hint(
                "create it with `bowline keys generate`, or specify the agent with --agent and --public-key",
            ));
    };
    let next: SecretKey = LocalAgent::next_key(&path, &agent)?;
    let entry = (context.tenant(options.tenant)?, agent.agent_id, options.new_key_id);
    let proof = PossessionProof::of(&next, PossessionPurpose::Rotate, entry);
    let call = rotation_request(context, &options, agent.agent_id, next.public(), proof)?;
    let text = context.client()?.text(&call).await?;
    let answer: answers::Rotated = answers::parse(&text)?;
    LocalAgent { agent_id: agent.agent_id, key_id: answer.key_id, key: next }.replace(&path)?;
    output::print_message(&format!("{} now holds key {}", path.display(), answer.key_id));
    report(context, &text)
}

fn rotation_request(
    context: &CommandContext,
    options: &RotateOptions,
    agent: AgentId,
    public_key: AgentPublicKey,
    proof: PossessionProof,
) -> Result<Call, CommandError> {
    let body = json!({
        "tenantId": context.tenant(options.tenant)?,
        "agentId": agent,
        "newKeyId": options.new_key_id,
        "publicKey": public_key,
        "proofOfPossession": proof.signature,
        "proofTime": proof.time,
        "oldKeyId": options.old_key_id,
        "overlapSecs": options.overlap_secs,
        "revokeOld": options.revoke_old,
        "reason": options.reason,
    });
    Ok(Call::post(&["api", "v1", "agents", "keys", "rotate"], &body)?)
}

fn report(context: &CommandContext, text: &str) -> CommandResult {
    if context.is_json() {
        output::line(text)?;
        return Ok(CommandExitCode::Done);
    }
    let answer: answers::Rotated = answers::parse(text)?;
    let rows = std::iter::once(answer.key).chain(answer.retired);
    output::table(
        ["key", "status", "valid to", "public key"],
        rows.map(|key| {
            let until = key.valid_to.unwrap_or_else(|| "-".to_owned());
            [key.key_id.to_string(), key.status, until, key.public_key]
        }),
    )?;
    Ok(CommandExitCode::Done)
}

fn as_str_slices(segments: &[String]) -> Vec<&str> {
    segments.iter().map(String::as_str).collect()
}
