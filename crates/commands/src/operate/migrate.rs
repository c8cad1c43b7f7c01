//! `bowline migrate` migrates the store's schema to this binary's version, and `bowline migrate info` lists
//! the migrations.
//!
//! Listing is read-only and works while nodes use the store. This command cannot undo a migration.

use std::collections::BTreeSet;

use bowline_node::Config;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::EngineKind;
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::operate::direct::{DirectlyOpenedStore, open_diagnostics, unreadable_store_error};
use crate::operate::serve::SettingsArgs;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// `run` applies missing migrations, `info` lists all of them and changes nothing
    #[arg(value_enum, default_value_t = MigrateAction::Run, hide_possible_values = true)]
    what: MigrateAction,
    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MigrateAction {
    Run,
    Info,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let config = options.settings.load(context)?;
    match options.what {
        MigrateAction::Run => apply(&config, context.is_json()).await,
        MigrateAction::Info => list(&config, context.is_json()).await,
    }
}

/// Migrates the store of these settings, and reports the applied migrations.
pub async fn apply(config: &Config, as_json: bool) -> CommandResult {
    let (direct, applied) = DirectlyOpenedStore::open(config, true).await?;
    let engine = direct.store.engine().name();
    let version = direct.store.schema_version();
    direct.close().await;
    if config.store.url.is_none() && applied.iter().any(|migration| migration.version == 1) {
        output::print_message(&format!("created a new database in {}", config.data.display()));
    }
    if as_json {
        let applied: Vec<_> =
            applied.iter().map(|m| json!({ "version": m.version, "name": m.name })).collect();
        output::line(
            &json!({ "engine": engine, "schema_version": version, "applied": applied }).to_string(),
        )?;
        return Ok(CommandExitCode::Done);
    }
    for migration in &applied {
        output::line(&format!("applied {}", migration.name))?;
    }
    output::line(&format!("the {engine} store has schema version {version}, {} applied now", applied.len()))?;
    Ok(CommandExitCode::Done)
}

/// Lists the migrations that this binary knows, and whether each has been applied.
async fn list(config: &Config, as_json: bool) -> CommandResult {
    let (engine, applied) = applied_migrations(config).await?;
    let schema = bowline_node::schema();
    let known = schema.migrations().map(|(_, migration)| {
        let (number, name) = migration.name.split_once('_').unwrap_or((migration.name, ""));
        (migration.version, number, name.replace('_', " "), applied.contains(&migration.version))
    });
    if as_json {
        let known: Vec<_> = known
            .map(|(version, _, name, is_applied)| {
                json!({ "version": version, "name": name, "applied": is_applied })
            })
            .collect();
        output::line(&json!({ "engine": engine.as_str(), "migrations": known }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    // Print one line per migration, in the format of `sqlx migrate info`.
    for (_, number, name, is_applied) in known {
        let state = if is_applied { "installed" } else { "pending" };
        output::line(&format!("{number}/{state} {name}"))?;
    }
    Ok(CommandExitCode::Done)
}

/// Returns the engine and the versions of the applied migrations. The set is empty for an embedded store that
/// does not exist yet.
async fn applied_migrations(config: &Config) -> Result<(EngineKind, BTreeSet<i64>), CommandError> {
    let engine = if config.store.url.is_some() { EngineKind::Postgres } else { EngineKind::Sqlite };
    let Some(inspector) = open_diagnostics(config).await? else { return Ok((engine, BTreeSet::new())) };
    Ok((engine, inspector.applied_migrations().await.map_err(unreadable_store_error)?))
}
