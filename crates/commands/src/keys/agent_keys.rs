//! `bowline keys`: manages agent keys, locally and on the server, and shows the sequencer's public keys.
//!
//! Secrets are never printed: a generated seed is written only to its file.

mod change;

use bowline_client::answers::{AgentKeys, SequencerKeys};
use bowline_client::{Call, PossessionProof, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::{LocalAgent, parse_agent_name};
use bowline_terminal::output;
use bowline_types::{AgentId, TenantId};
use bowline_ves::{AgentPublicKey, Signature};
use clap::{Args, Subcommand};
use serde_json::json;

use super::node_keys;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List registered agent keys
    List(ListOptions),
    /// Show one agent key
    Show(change::KeyArgs),
    /// Register an agent's public key with the server
    Register(RegisterOptions),
    /// Register an agent's next key, and retire or revoke the older ones
    Rotate(change::RotateOptions),
    /// Change an agent key's validity period
    Validity(change::ValidityOptions),
    /// Permanently revoke an agent key; events signed with it are no longer accepted
    Revoke(change::RevokeOptions),
    /// Generate a local agent key in DATA/agents/NAME.json
    Generate(GenerateOptions),
    /// Show the sequencer's public keys, for `bowline verify`
    Sequencer,
    /// Replace the sequencer key; the previous key signs its successor
    RotateSequencer(node_keys::Options),
    /// Replace the secrets key and re-encrypt the stored secrets
    RotateSecrets(node_keys::Options),
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Only this agent's keys
    #[arg(long, value_name = "UUID")]
    agent: Option<AgentId>,
    /// Only keys that are `active`, `expired` or `revoked`
    #[arg(long, value_name = "STATUS", value_parser = ["active", "expired", "revoked"])]
    status: Option<String>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RegisterOptions {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Register this local agent's key, with a proof of possession
    #[arg(long, value_name = "NAME", value_parser = parse_agent_name)]
    #[arg(conflicts_with_all = ["agent", "key_id", "public_key", "proof"])]
    name: Option<String>,
    /// The agent that owns the key
    #[arg(long, value_name = "UUID", required_unless_present = "name")]
    agent: Option<AgentId>,
    /// The key id, unique per agent [default: 1]
    #[arg(long, value_name = "N")]
    key_id: Option<u32>,
    /// The Ed25519 public key, 32 bytes of hex
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex, required_unless_present = "name")]
    public_key: Option<AgentPublicKey>,
    /// The proof of possession for this registration: a 64-byte signature in hex; see docs/reference/wire.md
    #[arg(long, value_name = "HEX", value_parser = Signature::parse_hex)]
    proof: Option<Signature>,
    /// The proof's timestamp, exactly as signed
    #[arg(long, value_name = "TIME", requires = "proof")]
    proof_time: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct GenerateOptions {
    /// The agent's name on this machine
    #[arg(long, value_name = "NAME", value_parser = parse_agent_name)]
    name: String,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list(context, options).await,
        Command::Show(key) => change::show(context, key).await,
        Command::Register(options) => register(context, options).await,
        Command::Rotate(options) => change::rotate(context, options).await,
        Command::Validity(options) => change::set_validity(context, options).await,
        Command::Revoke(options) => change::revoke(context, options).await,
        Command::Generate(options) => generate(context, &options.name),
        Command::Sequencer => show_sequencer_keys(context).await,
        Command::RotateSequencer(options) => {
            node_keys::rotate(context, node_keys::ROTATE_SEQUENCER_PATH, options).await
        }
        Command::RotateSecrets(options) => {
            node_keys::rotate(context, node_keys::ROTATE_SECRETS_PATH, options).await
        }
    }
}

/// Returns the agent ID and public key from the options. Unless `--name` is given, clap ensures that both are
/// present.
fn agent_and_public_key(
    agent: Option<AgentId>,
    public_key: Option<AgentPublicKey>,
) -> Result<(AgentId, AgentPublicKey), CommandError> {
    agent.zip(public_key).ok_or_else(|| {
        CommandError::usage("either --name, or --agent and --public-key, is required")
            .with_hint("pass one of the two")
    })
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let call = Call::get(&["api", "v1", "agents", "keys"])
        .query("tenant_id", Some(context.tenant(options.tenant)?))
        .query("agent_id", options.agent)
        .query("status", options.status)
        .query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let AgentKeys { data: keys, next } = answers::parse(&text)?;
    if keys.is_empty() {
        output::print_message("no such key in this tenant; `bowline append` registers one");
        return Ok(CommandExitCode::Done);
    }
    let rows = keys.into_iter().map(|key| {
        let until = |bound: Option<String>| bound.unwrap_or_else(|| "-".to_owned());
        let from = until(key.valid_from);
        let to = until(key.valid_to);
        [key.agent_id, key.key_id.to_string(), key.status, from, to, key.public_key]
    });
    output::table(["agent", "key", "status", "valid from", "valid to", "public key"], rows)?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

async fn register(context: &CommandContext, options: RegisterOptions) -> CommandResult {
    let tenant = context.tenant(options.tenant)?;
    let (agent_id, key_id, call) = match &options.name {
        Some(name) => {
            let path = LocalAgent::path(context.data_folder(), name);
            let (agent, is_created) = LocalAgent::load_or_create(&path)?;
            if is_created {
                output::print_message(&format!(
                    "created agent {} with a key in {}",
                    agent.agent_id,
                    path.display()
                ));
            }
            (
                agent.agent_id,
                agent.key_id,
                Call::register_agent(tenant, agent.agent_id, agent.key_id, &agent.key)?,
            )
        }
        None => {
            let (agent, public_key) = agent_and_public_key(options.agent, options.public_key)?;
            let key_id = options.key_id.unwrap_or(1);
            let proof = PossessionProof { signature: options.proof, time: options.proof_time };
            (agent, key_id, Call::register_agent_key(tenant, agent, key_id, (public_key, proof))?)
        }
    };
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match context.is_json() {
        true => output::line(&text)?,
        false => output::print_message(&format!("key {key_id} of agent {agent_id} is registered")),
    }
    Ok(CommandExitCode::Done)
}

fn generate(context: &CommandContext, name: &str) -> CommandResult {
    context.reject_curl()?;
    let path = LocalAgent::path(context.data_folder(), name);
    let (agent, is_created) = LocalAgent::load_or_create(&path)?;
    if !is_created {
        output::print_message(&format!("{} already exists and is unchanged", path.display()));
    }
    let id = agent.agent_id;
    let key_id = agent.key_id;
    let public_key = agent.key.public();
    if context.is_json() {
        let document =
            json!({"agent_id": id, "key_id": key_id, "public_key": public_key, "made": is_created});
        output::line(&document.to_string())?;
    } else {
        output::fields([
            ("agent", id.to_string()),
            ("key", key_id.to_string()),
            ("public key", format!("0x{public_key}")),
            ("file", path.display().to_string()),
        ])?;
    }
    Ok(CommandExitCode::Done)
}

async fn show_sequencer_keys(context: &CommandContext) -> CommandResult {
    let call = Call::get(&["api", "v1", "sequencer", "keys"]);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let SequencerKeys { current_key_version, keys } = answers::parse(&text)?;
    let rows = keys.into_iter().map(|key| {
        let current = if key.key_version == current_key_version { "current" } else { "" };
        [key.sequencer_id, key.key_version.to_string(), current.to_owned(), key.public_key]
    });
    output::table(["sequencer", "key", "", "public key"], rows)?;
    Ok(CommandExitCode::Done)
}
