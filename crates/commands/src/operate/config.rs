//! `bowline config check|dump|env`: shows the settings that a node would run with, without running it.
//!
//! No database is opened, so `check` can detect an existing installation only from the data folder.

use bowline_node::{environment, original_variables};
use bowline_subsystem::SettingTreatment;
use bowline_terminal::args::GlobalArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args as _, Subcommand};
use serde_json::json;

use crate::operate::serve::SettingsArgs;

// Work with the settings.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Validate the settings and print one line per problem
    Check(SettingsArgs),
    /// Print the effective settings as JSON, with defaults included and secrets masked
    Dump(SettingsArgs),
    /// List the supported environment variables and their settings
    Env,
}

pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Check(settings) => {
            let (config, mut problems) = settings.check(context);
            let mut warnings = config.adoption.warnings.clone();
            // Service units run this command before each start, so unmet settings are only warnings for an
            // existing installation.
            let unmet = if config.has_existing_installation() { &mut warnings } else { &mut problems };
            unmet.extend(config.store.unmet_settings);
            if !context.is_json() {
                for warning in &warnings {
                    output::print_message(&format!("warning: {warning}"));
                }
            }
            let unread = unread_variables();
            if !context.is_json() {
                for (name, nearest) in &unread {
                    let nearest = nearest.as_ref().map(|nearest| format!("; did you mean {nearest}?"));
                    let nearest = nearest.unwrap_or_default();
                    output::print_message(&format!("warning: {name} is set but not used{nearest}"));
                }
            }
            if context.is_json() {
                let unread: Vec<&String> = unread.iter().map(|(name, _)| name).collect();
                let found = json!({
                    "usable": problems.is_empty(), "problems": problems, "unread_variables": unread,
                    "warnings": warnings,
                });
                output::line(&found.to_string())?;
            } else if problems.is_empty() {
                output::line("the settings are valid")?;
            }
            if problems.is_empty() {
                return Ok(CommandExitCode::Done);
            }
            // Print one problem per line, aligned under the first.
            Err(CommandError::usage(problems.join("\n       ")).with_hint("correct the listed settings"))
        }
        Command::Dump(settings) => {
            let config = settings.load(context)?;
            let text = serde_json::to_string_pretty(&config)
                .map_err(|error| CommandError::usage(error.to_string()))?;
            output::line(&text)?;
            Ok(CommandExitCode::Done)
        }
        Command::Env if context.is_json() => {
            let served = environment().into_iter();
            let served = served.map(|(name, setting)| json!({ "name": name, "setting": setting }));
            let listed =
                json!({ "served": served.collect::<Vec<_>>(), "not_served": unsupported_variables() });
            output::line(&listed.to_string())?;
            Ok(CommandExitCode::Done)
        }
        Command::Env => {
            let served = environment().into_iter().map(|(name, setting)| [name, setting.to_owned()]);
            let unserved = unsupported_variables().into_iter();
            let unserved =
                unserved.map(|name| [name.to_owned(), "(not supported by this version)".to_owned()]);
            output::table(["variable", "setting"], served.chain(unserved))?;
            output::print_message(
                "docs/reference/generated/originals.md lists further variables of the replaced products",
            );
            Ok(CommandExitCode::Done)
        }
    }
}

/// The original products' variables that are ignored or rejected.
fn unsupported_variables() -> std::collections::BTreeSet<&'static str> {
    let settings = original_variables().into_iter().flat_map(|table| table.settings);
    let (honoured, others): (Vec<_>, Vec<_>) =
        settings.partition(|setting| setting.treatment == SettingTreatment::Honoured);
    let is_honoured = |name: &&str| honoured.iter().any(|setting| setting.names.contains(name));
    others.into_iter().flat_map(|setting| setting.names).filter(|name| !is_honoured(name)).collect()
}

/// Returns the environment variables that have one of our prefixes but are never read, each with the closest
/// known name.
pub(super) fn unread_variables() -> Vec<(String, Option<String>)> {
    // Skip building the command tree, which takes milliseconds, in the usual case that the node itself reads
    // every variable that is set.
    if bowline_node::unrecognized_variables(&[]).is_empty() {
        return Vec::new();
    }
    let global = GlobalArgs::augment_args(clap::Command::new("bowline"));
    let mut tree = crate::Command::augment_subcommands(global);
    tree.build();
    bowline_node::unrecognized_variables(&command_variables(&tree))
}

/// The variables that commands read.
fn command_variables(command: &clap::Command) -> Vec<String> {
    let own = command.get_arguments().filter_map(|argument| argument.get_env()?.to_str());
    let below = command.get_subcommands().flat_map(command_variables);
    own.map(str::to_owned).chain(below).collect()
}
