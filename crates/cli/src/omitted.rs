//! The commands and programs that a build lacks without their Cargo feature.
//!
//! The parser does not know them, so its error would suggest a typing mistake. This one names the command that builds them.

use bowline_terminal::exit::CommandError;
use clap::error::{ContextKind, ContextValue};

/// What one Cargo feature adds to the command line.
struct FeatureCommands {
    feature: &'static str,
    is_built: bool,
    /// Commands of `bowline`, each after its parent if it has one.
    commands: &'static [&'static str],
    /// Other names of the binary.
    programs: &'static [&'static str],
}

const FEATURES: [FeatureCommands; 7] = [
    FeatureCommands {
        feature: "agents",
        is_built: cfg!(feature = "agents"),
        commands: &["agent", "cluster", "message"],
        programs: &["caxton"],
    },
    FeatureCommands {
        feature: "anchor",
        is_built: cfg!(feature = "anchor"),
        commands: &["anchors", "verify anchor"],
        programs: &[],
    },
    FeatureCommands {
        feature: "approvals",
        is_built: cfg!(feature = "approvals"),
        commands: &["approvals", "people", "verify approval", "workflows"],
        programs: &[],
    },
    FeatureCommands {
        feature: "casper",
        is_built: cfg!(feature = "casper"),
        commands: &["casper"],
        programs: &["casper-sidecar"],
    },
    FeatureCommands {
        feature: "chain",
        is_built: cfg!(feature = "chain"),
        commands: &["accumulate-simulator", "chain", "verify state-proof"],
        programs: &["accucli", "accumen", "accustress"],
    },
    FeatureCommands {
        feature: "consumers",
        is_built: cfg!(feature = "consumers"),
        commands: &["consumers"],
        programs: &[],
    },
    FeatureCommands {
        feature: "triggers",
        is_built: cfg!(feature = "triggers"),
        commands: &[
            "actions",
            "calls",
            "chains",
            "deliveries",
            "endpoints",
            "inbound",
            "indexer",
            "init",
            "queue",
            "triggers",
        ],
        programs: &[],
    },
];

/// Returns the error for a binary that is invoked as a program which this build lacks.
pub(crate) fn program_error(name: &str) -> Option<CommandError> {
    let omitted = FEATURES.iter().find(|known| !known.is_built && known.programs.contains(&name))?;
    Some(CommandError::omitted_feature(name, omitted.feature))
}

/// Returns the error for a command line that the parser rejected because this build lacks its command.
pub(crate) fn command_error(
    tree: &clap::Command,
    words: &[String],
    error: &clap::Error,
) -> Option<CommandError> {
    let command = unknown_command(tree, words, error)?;
    let omitted =
        FEATURES.iter().find(|known| !known.is_built && known.commands.contains(&command.as_str()))?;
    Some(CommandError::omitted_feature(&command, omitted.feature))
}

/// Returns the command that the parser does not know, after its parent if it has one.
fn unknown_command(tree: &clap::Command, words: &[String], error: &clap::Error) -> Option<String> {
    let ContextValue::String(name) = error.get(ContextKind::InvalidSubcommand)? else { return None };
    let mut earlier = words.iter().take_while(|word| *word != name);
    let parent = earlier.find(|word| *word != "help" && tree.find_subcommand(word).is_some());
    Some(parent.map_or_else(|| name.clone(), |parent| format!("{parent} {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_command_exists_exactly_when_its_feature_is_built() {
        let mut tree = crate::command_tree();
        tree.build();
        for known in &FEATURES {
            for command in known.commands {
                let found = command.split(' ').try_fold(&tree, |parent, name| parent.find_subcommand(name));
                assert_eq!(found.is_some(), known.is_built, "{command}");
            }
        }
    }

    #[test]
    fn an_unknown_command_is_named_with_its_parent() {
        for (line, expected) in [
            ("--output json absent --help", Some("absent")),
            ("help absent", Some("absent")),
            ("verify absent file", Some("verify absent")),
            ("verify export --absent", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let mut tree = crate::command_tree().no_binary_name(true);
            let error = tree.try_get_matches_from_mut(&words).unwrap_err();
            assert_eq!(unknown_command(&tree, &words, &error).as_deref(), expected, "{line}");
        }
    }
}
