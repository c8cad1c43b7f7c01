//! The `bowline` binary: parses the command line, runs the command and exits with its code.
//!
//! The name under which the binary is invoked selects `bowline` or one of the legacy programs that it
//! replaces. The commands are in other crates, except those that describe the command line itself.

mod completions;
#[cfg(all(test, feature = "demo"))]
mod documented;
mod groups;
mod man;
mod omitted;

use std::path::Path;
use std::process::ExitCode;

use bowline_commands::{Command as StandardCommand, allocator};
use bowline_originals::admin;
#[cfg(feature = "agents")]
use bowline_originals::caxton;
#[cfg(feature = "casper")]
use bowline_originals::sidecar;
#[cfg(feature = "chain")]
use bowline_originals::{accucli, accumen, accustress};
use bowline_terminal::args::GlobalArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult, EXIT_CODES_HELP};
use bowline_terminal::output::{self, CliOutputFormat};
use bowline_terminal::program::version;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

/// Bowline: a durable, ordered, provable event line.
#[derive(Debug, Parser)]
#[command(name = "bowline", version = version(), after_help = EXIT_CODES_HELP, propagate_version = true)]
struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[allow(clippy::large_enum_variant, reason = "a process has one value of this type")]
enum Command {
    #[command(flatten)]
    Standard(StandardCommand),
    /// Run a demo that signs, orders, commits, proves and verifies real events
    Demo(bowline_demo::Options),
    /// Run `stateset-sequencer-admin` commands directly on the database; also callable by that name
    Admin(admin::Options),
    /// Print a completion script for a shell
    Completions(completions::Options),
    /// Write the manual pages into a folder
    Man(man::Options),
}

fn main() -> ExitCode {
    allocator::configure();
    if let Some(commit) = Some(env!("BUILD_COMMIT")).filter(|commit| !commit.is_empty()) {
        bowline_runtime::set_build_commit(commit);
    }
    let called_as =
        std::env::args_os().next().and_then(|name| Some(Path::new(&name).file_stem()?.to_owned()));
    let outcome = match called_as.as_ref().and_then(|name| name.to_str()) {
        Some(admin::TOOL_NAME) => admin::run_as_tool(),
        #[cfg(feature = "casper")]
        Some(sidecar::PROGRAM_NAME) => sidecar::run(),
        #[cfg(feature = "chain")]
        Some(accumen::PROGRAM_NAME) => accumen::run(),
        #[cfg(feature = "chain")]
        Some(accucli::PROGRAM_NAME) => accucli::run(),
        #[cfg(feature = "chain")]
        Some(accustress::PROGRAM_NAME) => accustress::run(),
        #[cfg(feature = "agents")]
        Some(caxton::PROGRAM_NAME) => caxton::run(),
        #[cfg(feature = "casper")]
        _ if std::env::args_os().nth(1).is_some_and(|first| sidecar::is_sidecar_flag(&first)) => {
            sidecar::run()
        }
        name => match name.and_then(omitted::program_error) {
            Some(error) => Err(error),
            None => parse().and_then(run),
        },
    };
    outcome.unwrap_or_else(|failure| failure.report()).into()
}

fn run(cli: Cli) -> CommandResult {
    let context = CommandContext::new(cli.global);
    #[cfg(feature = "casper")]
    let context = match cli.command {
        Command::Standard(StandardCommand::Operate(bowline_commands::operate::Command::Serve(_))) => context,
        _ => sidecar::find_store(context)?,
    };
    match cli.command {
        Command::Standard(command) => bowline_commands::run(&context, command),
        Command::Demo(options) => bowline_terminal::context::block_on(bowline_demo::run(&context, options)),
        Command::Admin(options) => admin::run(&context, options),
        Command::Completions(options) => completions::run(&context, options),
        Command::Man(options) => man::run(&context, options),
    }
}

/// Returns the command tree, in the order in which the help lists it. Most of it exists only after `build`.
fn command_tree() -> clap::Command {
    groups::arrange(Cli::command())
}

/// Parses the command line. clap prints the help, and its own errors unless they are wanted as JSON, and exits.
fn parse() -> Result<Cli, CommandError> {
    let words: Vec<_> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let mut tree = command_tree();
    if words.iter().any(|word| word == "--help-all") {
        tree = groups::with_full_help(tree);
    }
    let parsed = tree.try_get_matches_from_mut(std::env::args_os()).and_then(|mut matches| {
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command_tree()))
    });
    parsed.map_err(|error| {
        let is_json = error.use_stderr() && wants_json(&words);
        if is_json {
            output::set_format(CliOutputFormat::Json);
        }
        if let Some(omitted) = omitted::command_error(&tree, &words, &error) {
            return omitted;
        }
        if !is_json {
            error.exit();
        }
        let text = error.to_string();
        let cause = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        CommandError::usage(cause).with_hint("see `bowline help COMMAND`")
    })
}

/// Whether a command line that can't be parsed asks for JSON.
fn wants_json(words: &[String]) -> bool {
    let is_pair = |pair: &[String]| matches!(pair, [name, value] if name == "--output" && value == "json");
    words.windows(2).any(is_pair) || words.iter().any(|word| word == "--output=json")
}

#[cfg(test)]
mod tests {
    use bowline_terminal::program::{BOWLINE_OPTION_NAMES, ProgramOptionNames};

    use super::*;

    #[test]
    fn command_tree_is_valid_and_help_lists_every_command() {
        command_tree().debug_assert();
        let mut declared: Vec<String> =
            Cli::command().get_subcommands().map(|command| command.get_name().to_owned()).collect();
        declared.sort_unstable();
        let mut ordered: Vec<String> =
            groups::available_command_names(&command_tree()).map(str::to_owned).collect();
        ordered.sort_unstable();
        assert_eq!(declared, ordered);
        let help = groups::with_full_help(command_tree()).render_help().to_string();
        assert!(
            declared.iter().all(|name| help.contains(&format!("\n  {name} "))) && help.contains("--api-key"),
            "{help}"
        );
    }

    /// A doc comment on the type of a deferred command's options would replace the command's description.
    #[test]
    fn building_a_deferred_command_keeps_its_description() {
        fn compare(declared: &clap::Command, built: &clap::Command) {
            assert_eq!(declared.get_about(), built.get_about(), "{}", declared.get_name());
            for command in declared.get_subcommands() {
                compare(command, built.find_subcommand(command.get_name()).unwrap());
            }
        }
        let mut built = command_tree();
        built.build();
        compare(&command_tree(), &built);
    }

    /// Each operation has one canonical verb.
    #[test]
    fn subcommands_use_canonical_verbs() {
        const SYNONYMS: [(&str, &str); 13] = [
            ("add", "create"),
            ("get", "show"),
            ("info", "show"),
            ("make", "create"),
            ("new", "create"),
            ("purge", "delete"),
            ("put", "create"),
            ("redeliver", "retry"),
            ("remove", "delete"),
            ("resend", "retry"),
            ("stats", "status"),
            ("stop", "disable"),
            ("view", "show"),
        ];
        // Commands inherited from another program keep their names.
        let mut tree = command_tree();
        tree.build();
        for folder in
            tree.get_subcommands().filter(|folder| !["admin", "cluster"].contains(&folder.get_name()))
        {
            for command in folder.get_subcommands().map(clap::Command::get_name) {
                let name = format!("{} {command}", folder.get_name());
                let verb = SYNONYMS.iter().find(|(other, _)| *other == command).map(|(_, verb)| *verb);
                // Scripts use these two.
                assert!(verb.is_none() || ["people add", "chain new"].contains(&name.as_str()), "{name}");
            }
        }
    }

    #[test]
    fn options_mentioned_in_hints_exist() {
        let tree = Cli::command();
        assert!(BOWLINE_OPTION_NAMES.missing_in(&tree).is_empty());
        let other = ProgramOptionNames { url: "--api or BOWLINE_URL", data: None, ..BOWLINE_OPTION_NAMES };
        assert_eq!(other.missing_in(&tree), ["--api"]);
    }

    #[test]
    fn global_options_work_before_or_after_a_command() {
        for line in ["bowline --output json head", "bowline head --output json"] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert!(CommandContext::new(cli.global).is_json(), "{line}");
        }
    }

    #[test]
    fn invalid_id_and_url_errors_name_their_option() {
        for line in ["bowline head --tenant x", "bowline --url ftp://x head", "bowline --url localhost head"]
        {
            let error = Cli::try_parse_from(line.split(' ')).unwrap_err().to_string();
            assert!(error.contains("--tenant") || error.contains("--url"), "{error}");
        }
    }
}
